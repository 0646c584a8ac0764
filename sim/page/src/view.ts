// Which part of a run the timeline shows.
import type { Run, Violation } from './run'

/** In microseconds. */
export interface View { from: number; to: number }

export const WHOLE: View = { from: 0, to: Infinity }

/** The failure of a program ends the run. This share of the timeline may lie after it, for its labels. */
const ROOM = 0.17

function room(run: Run): number {
  return run.foldsMembers && run.violations.length ? ROOM : 0
}

/** The nearest view that lies in the run. */
export function fit(run: Run, view: View): View {
  const end = run.time[run.length - 1]
  const share = 1 - room(run)
  const length = Math.min(end / share, Math.max(20, view.to - view.from))
  const from = Math.max(0, Math.min(view.from, end - length * share))
  return { from, to: from + length }
}

/** The view that the story of a violation fills. */
export function viewOf(run: Run, { event, story }: Violation): View {
  const first = run.time[story[0] ?? (run.foldsMembers ? 0 : Math.max(0, event - 200))]
  const last = run.time[event]
  const margin = Math.max(2_000, (last - first) / 20)
  if (!room(run)) return fit(run, { from: first - margin, to: last + margin })
  const from = Math.max(0, first - margin)
  return fit(run, { from, to: from + (last - from) / (1 - ROOM) })
}
