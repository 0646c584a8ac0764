// The page of a run: what failed, a timeline, the state at the chosen moment, and the events.
import { render } from 'preact'
import { useCallback, useEffect, useMemo, useRef, useState } from 'preact/hooks'
import { readAddress, writeAddress } from './address'
import { EventList, useMatches } from './events'
import { Findings } from './findings'
import { Header } from './header'
import { Help } from './help'
import { Legend } from './legend'
import { countUpTo, load, seconds, type Run, type Violation } from './run'
import { State } from './state'
import { headline, storyOf } from './story'
import { suspectsOf } from './suspects'
import { TimelineBox } from './timeline-box'
import { fit, viewOf, WHOLE, type View } from './view'

type Tab = 'story' | 'events' | 'report'

function App({ run }: { run: Run }) {
  const start = useMemo(() => readAddress(run), [run])
  const [cursor, setCursor] = useState(start.event)
  const [view, setView] = useState<View>(start.view)
  const [find, setFind] = useState(start.find)
  const [isFolded, setFolded] = useState(start.isFolded)
  const [withHeartbeats, setHeartbeats] = useState(false)
  const [withMessages, setMessages] = useState(true)
  const [chosen, setChosen] = useState(start.chosen)
  const violation = run.violations[chosen] as Violation | undefined
  const [tab, setTab] = useState<Tab>(violation?.story.length && !start.find ? 'story' : 'events')
  const search = useRef<HTMLInputElement>(null)
  const help = useRef<HTMLDialogElement>(null)
  const matches = useMatches(run, find, withHeartbeats, isFolded)
  const story = useMemo(() => (violation ? storyOf(run, violation) : []), [run, violation])
  const suspects = useMemo(() => suspectsOf(run, violation), [run, violation])
  const listed = tab === 'story' && violation ? story : matches

  const show = useCallback((next: View) => setView(fit(run, next)), [run])
  const select = useCallback((event: number) => {
    setCursor(event)
    setView((view) => {
      const time = run.time[event]
      if (time >= view.from && time <= view.to) return view
      const length = view.to - view.from
      const from = Math.max(0, time - length / 2)
      return { from, to: from + length }
    })
  }, [run])
  const choose = (at: number) => {
    const { event, story } = run.violations[at]
    setChosen(at)
    setTab(story.length ? 'story' : 'events')
    setView(viewOf(run, run.violations[at]))
    setCursor(event)
  }
  /** Goes to an event of the timeline, in a list that has it. */
  const pick = (event: number) => {
    setCursor(event)
    if (tab !== 'report' && listed[countUpTo(listed, event) - 1] === event) return
    setFind('')
    setTab('events')
  }
  const findText = (text: string) => { setFind(text); setTab('events') }

  useEffect(() => {
    const timer = setTimeout(() => writeAddress(run, { chosen, event: cursor, view, find, isFolded }), 200)
    return () => clearTimeout(timer)
  }, [run, chosen, cursor, view, find, isFolded])
  useEffect(() => {
    const read = () => {
      const { chosen, event, view, find, isFolded } = readAddress(run)
      setChosen(chosen)
      setCursor(event)
      setView(view)
      setFind(find)
      setFolded(isFolded)
    }
    addEventListener('hashchange', read)
    return () => removeEventListener('hashchange', read)
  }, [run])

  const zoom = (factor: number) => {
    const middle = run.time[cursor]
    show({ from: middle - (middle - view.from) * factor, to: middle + (view.to - middle) * factor })
  }
  /** Goes to the next event (1) or the one before (-1): of the list, or of the same member. */
  const step = (by: number, sameSubject: boolean) => {
    let at = countUpTo(listed, cursor) - 1
    if (by < 0 && listed[at] < cursor) at++
    const subject = run.subjectOf(cursor)
    do at += by
    while (sameSubject && at >= 0 && at < listed.length && run.subjectOf(listed[at]) !== subject)
    if (at >= 0 && at < listed.length) select(listed[at])
  }
  const keys: Record<string, () => void> = {
    ArrowRight: () => step(1, false),
    ArrowLeft: () => step(-1, false),
    'shift ArrowRight': () => step(1, true),
    'shift ArrowLeft': () => step(-1, true),
    '+': () => zoom(0.5),
    '-': () => zoom(2),
    0: () => show(WHOLE),
    v: () => { if (run.violations.length) choose((chosen + 1) % run.violations.length) },
    m: () => setMessages(!withMessages),
    '/': () => { setTab('events'); setTimeout(() => search.current?.focus()) },
    '?': () => help.current?.showModal(),
  }
  useEffect(() => {
    const press = (event: KeyboardEvent) => {
      if (event.target === search.current) {
        if (event.key === 'Escape') search.current?.blur()
        return
      }
      if (event.ctrlKey || event.metaKey || event.altKey || help.current?.open) return
      const action = keys[(event.shiftKey && event.key.startsWith('Arrow') ? 'shift ' : '') + event.key]
      if (!action) return
      event.preventDefault()
      action()
    }
    addEventListener('keydown', press)
    return () => removeEventListener('keydown', press)
  })

  const placeholder = isFolded
    ? `Find: lease, prints; ${run.programs[0].name}: for its own events`
    : 'Find: n2 snapshot, c4#6, entry 7; n2: for its own events'
  return (
    <>
      <Header run={run} help={() => help.current?.showModal()} />
      <Findings run={run} chosen={chosen} choose={choose} find={findText} />
      <TimelineBox run={run} view={view} show={show} cursor={cursor} setCursor={setCursor} pick={pick} withMessages={withMessages}
        isFolded={isFolded} suspects={suspects} />
      <Legend run={run} suspects={suspects}>
        <button onClick={() => show(WHOLE)}>Show the whole run</button>
        {violation && <button onClick={() => choose(chosen)}>Show the {run.foldsMembers ? 'failure' : 'violation'}</button>}
        {run.foldsMembers && run.nodes.length > 0 && (
          <button aria-expanded={!isFolded} onClick={() => setFolded(!isFolded)}>{isFolded ? 'Unfold' : 'Fold'} the members</button>
        )}
      </Legend>
      <main>
        <section>
          <div class="bar">
            <h2>{run.foldsMembers ? 'The programs at ' : 'The cluster at '}{seconds(run.time[cursor])}</h2>
            <span class="weak">after event {run.sequence[cursor]}</span>
          </div>
          <State run={run} cursor={cursor} find={findText} isFolded={isFolded} />
        </section>
        <section>
          <div class="bar">
            {violation && violation.story.length > 0 && <Choice tab="story" name="What led to it" now={tab} set={setTab} />}
            <Choice tab="events" name="Events" now={tab} set={setTab} />
            <Choice tab="report" name="Report" now={tab} set={setTab} />
            {tab === 'events' && (
              <>
                <input type="search" ref={search} value={find} placeholder={placeholder} aria-label="find"
                  onInput={(event) => setFind(event.currentTarget.value)} />
                <span class="weak">{matches.length}</span>
                {!run.isCut && !isFolded && (
                  <label class="weak">
                    <input type="checkbox" checked={withHeartbeats} onChange={() => setHeartbeats(!withHeartbeats)} /> heartbeats
                  </label>
                )}
              </>
            )}
          </div>
          {tab === 'report'
            ? <pre class="report" tabIndex={0}>{run.report}</pre>
            : <EventList run={run} events={listed} cursor={cursor} select={select} find={findText} />}
        </section>
      </main>
      <Help dialog={help} />
    </>
  )
}

function Choice({ tab, name, now, set }: { tab: Tab; name: string; now: Tab; set: (tab: Tab) => void }) {
  return <button aria-pressed={tab === now} onClick={() => set(tab)}>{name}</button>
}

const root = document.createElement('div')
root.id = 'app'
document.body.append(root)
load().then(
  (run) => {
    const name = `${run.summary.scenario.replace(/^scenarios\//, '')}, seed ${run.summary.seed}`
    document.title = headline(run) ? `${headline(run)} (${name})` : name
    root.classList.toggle('with-programs', run.programs.length > 0)
    render(<App run={run} />, root)
  },
  (error) => { root.textContent = `The data of this page cannot be read: ${error}` },
)
