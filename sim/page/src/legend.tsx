// The line below the timeline of a run with programs: what the marks mean, and the button that unfolds the members.
import { CALL_LOOKS } from './lanes'
import type { Shape } from './marks'
import { Outcome } from './outcome'
import { type Run } from './run'

const ENTRIES: { shape: Shape; color: string; name: string }[] = [
  { shape: 'band', color: '--running', name: 'runs' },
  { shape: 'band', color: '--hold', name: 'holds a lock' },
  { shape: 'band', color: '--fault', name: 'fault' },
  { ...CALL_LOOKS[Outcome.Ok], name: 'answered call' },
  { ...CALL_LOOKS[Outcome.Failed], name: 'failed call' },
  { ...CALL_LOOKS[Outcome.Unknown], name: 'no answer' },
  { shape: 'dot', color: '--weak', name: 'prints' },
  { shape: 'cross', color: '--strong', name: 'broken connection' },
]

interface Props { run: Run; isFolded: boolean; setFolded: (isFolded: boolean) => void }

export function Legend({ run, isFolded, setFolded }: Props) {
  return (
    <div class="legend">
      <ul>{ENTRIES.map(({ shape, color, name }) => <li key={name}><i class={shape} style={{ color: `var(${color})` }} />{name}</li>)}</ul>
      {run.foldsMembers && (
        <button aria-expanded={!isFolded} onClick={() => setFolded(!isFolded)}>{isFolded ? 'Unfold' : 'Fold'} the members</button>
      )}
    </div>
  )
}
