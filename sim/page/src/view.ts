// Which part of a run the timeline shows.
import type { Run, Violation } from './run'

/** In microseconds. */
export interface View { from: number; to: number }

export const WHOLE: View = { from: 0, to: Infinity }

/** The failure of a program ends the run. This share of the timeline may lie after it, for its labels. */
const ROOM = 0.17
/** The room for the tag of a call, as a share of the story. */
const TAG_ROOM = 0.35
const MARGIN_MIN = 2_000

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
export function viewOf(run: Run, violation: Violation): View {
  const { event, story, calls } = violation
  if (calls.length) return viewOfCalls(run, violation)
  const first = run.time[story[0] ?? (run.foldsMembers ? 0 : Math.max(0, event - 200))]
  const last = run.time[event]
  const margin = Math.max(MARGIN_MIN, (last - first) / 20)
  if (!room(run)) return fit(run, { from: first - margin, to: last + margin })
  const from = Math.max(0, first - margin)
  return fit(run, { from, to: from + (last - from) / (1 - ROOM) })
}

/** The story, with room for the tags before the first call and after the last. */
function viewOfCalls(run: Run, { event, story, calls }: Violation): View {
  const first = run.time[Math.min(calls[0], beginningOf(run, story) ?? event)]
  const last = run.time[Math.max(event, calls[calls.length - 1])]
  const length = Math.max(MARGIN_MIN, last - first)
  const forTag = length * TAG_ROOM
  return fit(run, { from: Math.min(first - length / 10, run.time[calls[0]] - forTag), to: last + forTag })
}

/** The election of the leader that a fault strikes may be long ago, and its lane tells that it leads. So that is left out. */
function beginningOf(run: Run, story: number[]): number | undefined {
  const isElection = (event: number) => {
    const role = run.role(run.subjectOf(event), event)
    return role?.role === 'leader' && role.begin === event
  }
  const next = story.find((event) => !isElection(event))
  return run.faults.some(({ begin }) => begin === next) ? next : story[0]
}
