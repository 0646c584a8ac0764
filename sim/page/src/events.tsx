// The list of events. Only an excerpt of it is in the document.
import { useMemo, useRef } from 'preact/hooks'
import { LINE, useExcerpt } from './excerpt'
import { countUpTo, seconds, type Run } from './run'
import { foldedAway } from './story'

interface Props {
  run: Run
  /** The events to show, in their order. */
  events: ArrayLike<number>
  cursor: number
  select: (event: number) => void
  find: (text: string) => void
}

export function EventList({ run, events, cursor, select, find }: Props) {
  const box = useRef<HTMLDivElement>(null)
  const selected = countUpTo(events, cursor) - 1
  const violations = useMemo(() => new Set(run.violations.map(({ event }) => event)), [run])
  const { first, end, onScroll } = useExcerpt(box, events, selected)

  const letters = Math.max(...run.subjects.map((subject) => subject.length))
  const lines = []
  for (let at = first; at < end; at++) {
    const event = events[at]
    const classes = [event === events[selected] && 'selected', violations.has(event) && 'violation']
    lines.push(
      <li key={event} class={classes.filter(Boolean).join(' ')} onClick={() => select(event)}>
        <time title={`event ${run.sequence[event]}`}>{seconds(run.time[event]).padStart(10)}</time>
        <b>{run.subjectOf(event)}</b>
        <span><Words run={run} event={event} find={find} /></span>
      </li>,
    )
  }
  return (
    <div class="events mono" ref={box} tabIndex={0} aria-label="events" onScroll={onScroll}>
      <ol style={{ padding: `${first * LINE}px 0 ${(events.length - end) * LINE}px`, '--letters': letters }}>{lines}</ol>
    </div>
  )
}

/** The text of an event. In that of a program only the number of its call is a link: the other words are the user's. */
function Words({ run, event, find }: { run: Run; event: number; find: (text: string) => void }) {
  const subject = run.subjectOf(event)
  const text = run.text(event)
  if (!run.isProgram(subject)) return <Linked text={text} subject={subject} find={find} />
  const call = text.match(/^call \d+/)?.[0] ?? ''
  return <>{call && <Link name={call} follow={() => find(`${subject}: ${call}`)} />}{text.slice(call.length)}</>
}

function Link({ name, follow }: { name: string; follow: () => void }) {
  return <span class="link" title={`Find ${name}`} onClick={(event) => { event.stopPropagation(); follow() }}>{name}</span>
}

const NAMES = /(c\d+#\d+|(?:entry|batch|watch|change|event) \d+)/

/** A text in which each name of a call, an entry and so on is a link that finds all events with it. Each member counts its
 * batches, so those are only looked for at the subject. */
export function Linked({ text, subject, find }: { text: string; subject?: string; find: (text: string) => void }) {
  const parts = text.split(NAMES)
  const look = (part: string) => find(subject && part.startsWith('batch') ? `${subject}: ${part}` : part)
  return <>{parts.map((part, at) => (at % 2 === 0 ? part : <Link name={part} follow={() => look(part)} />))}</>
}

/** The events that have all words of `find`, such as `event 12`. A word and the number after it belong together, and numbers
 * are whole: `entry 7` does not find `entry 71`. `n2:` stands for the events of n2 itself. */
export function useMatches(run: Run, find: string, withHeartbeats: boolean, isFolded: boolean): ArrayLike<number> {
  return useMemo(() => {
    const words = find.match(/[a-z]+ \d+|\S+/gi) ?? []
    const isSubject = (word: string) => word.endsWith(':') && run.subjects.includes(word.slice(0, -1))
    const subjects = words.filter(isSubject).map((word) => word.slice(0, -1))
    const patterns = words.filter((word) => !isSubject(word)).map((word) => {
      const escaped = word.replace(/[.*+?^${}()|[\]\\]/g, '\\$&')
      return new RegExp(`${/^\w/.test(word) ? '\\b' : ''}${escaped}${/\d$/.test(word) ? '(?!\\d)' : ''}`, 'i')
    })
    const isHidden = isFolded ? foldedAway(run) : () => false
    const matches = []
    for (let event = 0; event < run.length; event++) {
      if (isHidden(event) || (!withHeartbeats && run.isHeartbeat(event))) continue
      const subject = run.subjectOf(event)
      if (subjects.some((other) => other !== subject)) continue
      const text = patterns.length ? `event ${run.sequence[event]} ${subject} ${run.text(event)}` : ''
      if (patterns.every((pattern) => pattern.test(text))) matches.push(event)
    }
    return Float64Array.from(matches)
  }, [run, find, withHeartbeats, isFolded])
}
