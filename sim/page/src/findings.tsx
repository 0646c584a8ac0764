// What the checkers have found.
import { Linked } from './events'
import { seconds, type Run, type Violation } from './run'
import { headline, isOfProgram } from './story'

/** The claim of every test of `detcd-test`, which tells nothing. */
const EMPTY_CLAIM = 'The test passes.'

interface FindingsProps { run: Run; chosen: number; choose: (at: number) => void; find: (text: string) => void }

/** The violation that convinces most comes first. Each of the others says when it was, compared with that one. */
export function Findings({ run, chosen, choose, find }: FindingsProps) {
  const times = run.violations.map(({ event }) => run.time[event])
  return (
    <div class="findings">
      {run.violations.map((violation, at) => (
        <div key={violation.checker} class={`finding ${at === chosen ? 'selected' : ''}`} role="button" tabIndex={0}
          onClick={() => choose(at)} onKeyDown={(press) => press.key === 'Enter' && choose(at)}>
          <div><b>{violation.checker}</b> <small>{seconds(times[at])}{at > 0 && `, ${when(times[at], times[0])}`}</small></div>
          {at === 0 && headline(run)
            ? <Circumstances run={run} violation={violation} />
            : <Finding violation={violation} isChosen={at === chosen} find={find} />}
        </div>
      ))}
      {run.summary.result === 'undecided' && (
        <div class="finding">
          <b>undecided</b>
          <div>Everything that was checked holds, but this run proves too little:{run.summary.why.map((why) => <div key={why}>{why}</div>)}</div>
        </div>
      )}
    </div>
  )
}

function when(time: number, other: number): string {
  if (time === other) return 'same time'
  return time < other ? 'earlier' : 'later'
}

function Finding({ violation, isChosen, find }: { violation: Violation; isChosen: boolean; find: (text: string) => void }) {
  const { subject, expected } = violation
  const [got] = violation.got.split('\n')
  if (!isChosen) return <div class="short"><Linked text={subject} find={find} /> <small>{got}</small></div>
  return (
    <div>
      <Linked text={subject} find={find} />
      {expected && (
        <dl>
          <dt>expected</dt><dd><Linked text={expected} find={find} /></dd>
          <dt>got</dt><dd><Linked text={got} find={find} /></dd>
        </dl>
      )}
      <Details violation={violation} />
    </div>
  )
}

/** Stands for the finding that is the page's title. */
function Circumstances({ run, violation }: { run: Run; violation: Violation }) {
  return (
    <div>
      {run.claim !== EMPTY_CLAIM && <span><small>Claim:</small> {run.claim} </span>}
      <small>Seed {run.summary.seed}.</small>
      <Details violation={violation} />
    </div>
  )
}

/** An anomaly of transactions or messages has its name in the first line, and its explanation in the others. */
function Anomaly({ violation: { got, drawing } }: { violation: Violation }) {
  const [name, ...explanation] = got.split('\n')
  return (
    <div class="anomaly">
      {drawing && <div dangerouslySetInnerHTML={{ __html: drawing }} />}
      <div><b>{name}</b>{explanation.map((line, at) => <div key={at}>{line}</div>)}</div>
    </div>
  )
}

/** What a program said last often is the cause, so it is not folded. */
function Details({ violation }: { violation: Violation }) {
  if (violation.got.includes('\n')) return <Anomaly violation={violation} />
  if (!violation.backtrace) return null
  const isOutput = isOfProgram(violation)
  return (
    <details open={isOutput} onClick={(click) => click.stopPropagation()}>
      <summary>{isOutput ? 'Last output' : 'Backtrace'}</summary>
      <pre>{violation.backtrace}</pre>
    </details>
  )
}
