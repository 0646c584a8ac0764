// The dialog that explains keys and colours.
import type { RefObject } from 'preact'
import { LAG_MIN } from './run'

const KEYS = [
  ['← →', 'the event before, and the next one, in the list beside'],
  ['Shift ← →', 'the same, but only events of the same member or client'],
  ['+ −', 'zoom in and out around the chosen moment; the mouse wheel does so, too'],
  ['0', 'show the whole run'],
  ['v', 'the next violation'],
  ['/', 'find events'],
  ['m', 'show or hide messages; they appear when you zoom in'],
]

const COLOURS = [
  ['leader', 'leader, with its term'],
  ['follower', 'follower'],
  ['candidate', 'candidate; lighter: pre-candidate'],
  ['down', 'no process'],
  ['fault', 'a fault'],
  ['behind', `at least ${LAG_MIN} entries behind the member that has applied most`],
  ['violated', 'a call that the violation is about; a line joins calls that contradict each other'],
  ['ok', 'a call with an answer; thin: a read, which is linearizable unless it says serializable'],
  ['failed', 'a call that failed and had no effect'],
  ['unknown', 'a call that may have had an effect'],
]

export function Help({ dialog }: { dialog: RefObject<HTMLDialogElement | null> }) {
  return (
    <dialog ref={dialog}>
      <table>{KEYS.map(([key, what]) => <tr key={key}><td><kbd>{key}</kbd></td><td>{what}</td></tr>)}</table>
      <table>{COLOURS.map(([name, what]) => <tr key={name}><td><i style={{ background: `var(--${name})` }} /></td><td>{what}</td></tr>)}</table>
      <p>Drag in the timeline to move through time. The address of the page is that of the chosen moment.</p>
      <form method="dialog"><button>Close</button></form>
    </dialog>
  )
}
