// The programs and the whole cluster at the chosen moment.
import { Linked } from './events'
import { ProgramState } from './program-state'
import { countUpTo, seconds, type Run } from './run'

interface Props { run: Run; cursor: number; find: (text: string) => void; isFolded: boolean }

export function State({ run, cursor, find, isFolded }: Props) {
  const faults = run.faults.filter((fault) => fault.begin <= cursor && cursor < fault.end)
  const calls = run.calls.filter((call) => call.begin <= cursor && cursor < call.end)
  const subject = run.subjectOf(cursor)
  const programs = run.programs.map((program) => <ProgramState key={program.name} run={run} program={program} cursor={cursor} />)
  const faultTexts = faults.map((fault) => `${fault.text}, since ${seconds(run.time[fault.begin])}`)
  const faultList = <List title="Active faults" items={faultTexts} find={find} />
  if (isFolded) return <div class="state" tabIndex={0} aria-label="state">{programs}{faultList}</div>
  return (
    <div class="state" tabIndex={0} aria-label="state">
      <p>{run.clients.includes(subject) ? '' : subject} <Linked text={run.text(cursor)} find={find} /></p>
      {programs}
      {run.nodes.map((node) => <Member key={node} run={run} node={node} cursor={cursor} />)}
      {faultList}
      <List title="Open calls" items={calls.map((call) => run.text(call.begin))} find={find} />
      <List title="Messages on their way" items={messages(run, cursor)} find={find} />
    </div>
  )
}

function Member({ run, node, cursor }: { run: Run; node: string; cursor: number }) {
  const [member, ...rows] = run.rows.map((row) => ({ row, text: run.state(node, row, cursor), before: run.state(node, row, cursor - 1) }))
  return (
    <>
      <h3>{node} <span class="role">{member.text || 'has not started'}</span></h3>
      <dl>
        {rows.filter(({ text }) => text).map(({ row, text, before }) => (
          <>
            <dt>{row}</dt>
            <dd class={text === before ? '' : 'changed'}>{text}</dd>
          </>
        ))}
      </dl>
    </>
  )
}

function List({ title, items, find }: { title: string; items: string[]; find: (text: string) => void }) {
  return (
    <>
      <h3>{title}{items.length ? '' : ': none'}</h3>
      <ul>{items.map((item) => <li key={item}><Linked text={item} find={find} /></li>)}</ul>
    </>
  )
}

/** Those that arrive later. Heartbeats are left out. */
function messages(run: Run, cursor: number): string[] {
  const texts = []
  for (let at = countUpTo(run.received, cursor); at < run.received.length; at++) {
    const sent = run.sent[at]
    if (sent <= cursor && !run.isHeartbeat(sent)) texts.push(`${run.subjectOf(sent)} ${run.text(sent)}`)
  }
  return texts
}
