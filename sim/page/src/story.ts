// What the page tells first of a run with programs, and what it leaves out.
import type { Run, Violation } from './run'

/** Subjects whose events, like those of members and their clients, are the inner life of the cluster. */
const INNER = ['network', 'run']

export function isOfProgram({ checker }: Violation): boolean {
  return checker === 'check' || checker === 'program'
}

/** What went wrong, if a program is to blame. Otherwise empty. */
export function headline(run: Run): string {
  const first = run.violations[0] as Violation | undefined
  if (!run.foldsMembers || !first) return ''
  return first.expected ? `${first.subject}: expected ${first.expected}` : first.subject
}

/** The events that led to a violation. The story of a program ends with its failure. */
export function storyOf(run: Run, violation: Violation): number[] {
  const { story, event } = violation
  const lacksEnd = isOfProgram(violation) && run.isProgram(run.subjectOf(event)) && story[story.length - 1] < event
  return lacksEnd ? [...story, event] : story
}

/** Tells whether an event is hidden while the members are folded. A lease that expires matters to programs, so it stays. */
export function foldedAway(run: Run): (event: number) => boolean {
  const inner = new Set([...run.nodes, ...run.clients, ...INNER].filter((subject) => !run.isProgram(subject)))
  const kept = new Set([...run.expiries, ...run.violations.flatMap(({ story, event }) => [...story, event])])
  return (event) => inner.has(run.subjectOf(event)) && !kept.has(event)
}
