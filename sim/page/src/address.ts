// What the address of the page says, so that a moment can be sent to a colleague.
import { countUpTo, type Run, type Violation } from './run'
import { fit, viewOf, WHOLE, type View } from './view'

export interface Address {
  /** The place of the chosen violation. */
  chosen: number
  event: number
  view: View
  find: string
  isFolded: boolean
}

export function readAddress(run: Run): Address {
  const address = new URLSearchParams(location.hash.slice(1))
  const number = (name: string, otherwise: number) => {
    const value = Number.parseFloat(address.get(name) ?? '')
    return Number.isFinite(value) ? value : otherwise
  }
  const chosen = Math.max(0, run.violations.findIndex(({ checker }) => checker === address.get('violation')))
  const violation = run.violations[chosen] as Violation | undefined
  const first = violation?.event ?? run.length - 1
  const event = address.has('event') ? Math.max(0, countUpTo(run.sequence, number('event', 0)) - 1) : first
  const opening = violation && !address.has('event') ? viewOf(run, violation) : fit(run, WHOLE)
  const view = { from: number('from', opening.from / 1e6) * 1e6, to: number('to', opening.to / 1e6) * 1e6 }
  return {
    chosen,
    event,
    view: view.to > view.from ? view : opening,
    find: address.get('find') ?? '',
    isFolded: run.foldsMembers && address.get('members') !== 'shown',
  }
}

export function writeAddress(run: Run, { chosen, event, view, find, isFolded }: Address) {
  const address = new URLSearchParams({
    event: String(run.sequence[event]),
    from: (view.from / 1e6).toFixed(6),
    to: (view.to / 1e6).toFixed(6),
  })
  if (chosen) address.set('violation', run.violations[chosen].checker)
  if (find) address.set('find', find)
  if (run.foldsMembers && !isFolded) address.set('members', 'shown')
  history.replaceState(null, '', `#${address}`)
}
