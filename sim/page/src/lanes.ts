// The lanes of a user's programs, and the one lane into which the members are folded.
import { drawRow, hitRow, inRows, type Hit, type Mark, type Row, type Scale, type Shape } from './marks'
import type { Pen } from './pen'
import { holdLabel, type Hold, type Program, type ProgramCall, type Span } from './programs'
import { Outcome } from './outcome'
import { seconds, type Fault, type Run } from './run'

interface Lane {
  name: string
  top: number
  bottom: number
  /** Later ones cover earlier ones. */
  rows: Row[]
}

/** The heights of a process, of its upper part with the calls, and of a band with a label. */
const PROCESS = 20
const CALLS = 13
const BAND = 16
const GAP = 8
/** The room for the names. */
const LEFT_MIN = 56
const LEFT_MAX = 180
const LETTER = 6.5
/** So much of an event's text is in a tooltip. */
const TOLD_LETTERS_MAX = 200
const FOLDED = 'members'

export const CALL_LOOKS: Record<Outcome, { shape: Shape; color: string }> = {
  [Outcome.Ok]: { shape: 'call', color: '--ok' },
  [Outcome.Failed]: { shape: 'failed', color: '--failed' },
  [Outcome.Unknown]: { shape: 'unanswered', color: '--unknown' },
}

export class Lanes {
  /** Where the names end. */
  readonly left: number
  bottom: number
  private lanes: Lane[] = []

  constructor(private run: Run, top: number, isFolded: boolean) {
    this.bottom = top
    run.programs.forEach((program) => this.addProgram(program))
    if (isFolded && run.nodes.length) this.addMembers()
    this.left = Math.min(LEFT_MAX, Math.max(LEFT_MIN, ...this.lanes.map(({ name }) => 24 + name.length * LETTER)))
  }

  /** Where the lane of the program that failed first ends, or 0. */
  bottomOfFailed(): number {
    const { run } = this
    const failed = run.violations.length ? run.subjectOf(run.violations[0].event) : ''
    return this.lanes.find(({ name }) => name === failed)?.bottom ?? 0
  }

  /** Where the calls of a program are, if there is such a program. */
  middleOfCalls(program: string): number | undefined {
    const lane = this.lanes.find(({ name }) => name === program)
    return lane && lane.top + CALLS / 2
  }

  draw(pen: Pen, scale: Scale) {
    for (const { name, top, bottom, rows } of this.lanes) {
      pen.text(pen.shorten(name, this.left - 16), 12, top + rows[0].height / 2, this.run.isProgram(name) ? '--strong' : '--weak')
      rows.forEach((row) => drawRow(pen, row, scale))
      pen.box(0, bottom + GAP / 2 - 1, scale.right, 1, '--grid')
    }
  }

  hit(x: number, y: number, scale: Scale): Hit | undefined {
    const lane = this.lanes.find(({ top, bottom }) => top <= y && y < bottom)
    if (!lane) return undefined
    if (x < this.left) return { words: lane.name }
    const rows = lane.rows.filter(({ top, height }) => top <= y && y < top + height)
    return rows.map((row) => hitRow(row, x, scale)).findLast(Boolean)
  }

  private addProgram({ name, processes, calls, holds, printed, disconnected }: Program) {
    const { run, bottom: top } = this
    const failures = run.violations.map(({ event }) => event).filter((event) => run.subjectOf(event) === name)
    const traffic = [...calls.map((call) => this.call(call)), ...disconnected.map((event) => this.point(event, 'cross', '--strong'))]
    const rows = [
      { top, height: PROCESS, marks: processes.map((process) => this.process(process)) },
      { top, height: CALLS, marks: traffic },
      { top: top + CALLS, height: PROCESS - CALLS, marks: printed.map((event) => this.point(event, 'dot', '--weak')) },
      { top, height: PROCESS, marks: failures.map((event) => this.failure(event)) },
    ]
    const faults = run.faults.filter((fault) => fault.nodes.includes(name))
    this.add(name, rows, [...inRows(holds.map((hold) => this.hold(hold))), ...inRows(faults.map((fault) => this.fault(fault, [])))])
  }

  /** Who leads, the leases that expire, and the faults that are not only on programs. */
  private addMembers() {
    const { run } = this
    const others = (fault: Fault) => fault.nodes.filter((name) => !run.isProgram(name))
    const faults = run.faults.filter((fault) => !fault.nodes.length || others(fault).length)
    const expiries = run.expiries.map((event) => ({ ...this.point(event, 'flag', '--weak'), label: 'a lease expires' }))
    const bands = [...inRows(faults.map((fault) => this.fault(fault, others(fault)))), expiries]
    this.add(FOLDED, [{ top: this.bottom, height: BAND, marks: this.leaders() }], bands.filter((marks) => marks.length))
  }

  /** The first row is the highest, and the bands come below it. */
  private add(name: string, rows: Row[], bands: Mark[][]) {
    const top = this.bottom
    const below = top + rows[0].height
    const bottom = below + bands.length * (BAND + 1)
    const bandRows = bands.map((marks, at) => ({ top: below + 1 + at * (BAND + 1), height: BAND, marks }))
    this.lanes.push({ name, top, bottom, rows: [...rows, ...bandRows] })
    this.bottom = bottom + GAP
  }

  /** A leader that does not know of its successor is shown up to the election of that one. */
  private leaders(): Mark[] {
    const roles = [...this.run.roles].flatMap(([node, roles]) => roles.map((role) => ({ ...role, node })))
    const leaders = roles.filter(({ role }) => role === 'leader').sort((a, b) => a.begin - b.begin)
    return leaders.map(({ begin, end, node, term }, at) => ({
      begin,
      end: Math.min(end, leaders[at + 1]?.begin ?? end),
      shape: 'band',
      color: '--running',
      label: `${node} leads`,
      short: node,
      words: () => `${node} leads in term ${term}`,
    }))
  }

  private process(span: Span): Mark {
    return { ...span, shape: 'band', color: '--running', words: () => this.tellSpan(span, '') }
  }

  private call(call: ProgramCall): Mark {
    return { ...call, ...CALL_LOOKS[call.outcome], words: () => this.tellSpan(call, 'no answer') }
  }

  private hold(hold: Hold): Mark {
    const label = holdLabel(hold)
    const color = hold.isWrong ? '--violated' : '--hold'
    return { ...hold, shape: 'band', color, label, outlasts: true, words: () => `${label}\n${this.tellSpan(hold, '')}` }
  }

  /** `targets` are named in the label. */
  private fault(fault: Fault, targets: string[]): Mark {
    const label = fault.kind.replaceAll('_', ' ') + (targets.length ? ` on ${targets.join(' ')}` : '')
    return { begin: fault.begin, end: fault.end, shape: 'band', color: '--fault', label, words: () => this.tellSpan(fault, '') }
  }

  private failure(event: number): Mark {
    return { ...this.point(event, 'band', '--violated'), end: this.run.length, label: 'fails the run', outlasts: true }
  }

  private point(event: number, shape: Shape, color: string): Mark {
    return { begin: event, end: event, shape, color, words: () => this.tell(event) }
  }

  /** `open` is said if it has no end. */
  private tellSpan({ begin, end }: Span, open: string): string {
    if (end === begin) return this.tell(begin)
    return `${this.tell(begin)}\n${end < this.run.length ? this.tell(end) : open}`.trimEnd()
  }

  private tell(event: number): string {
    const { run } = this
    const text = run.text(event)
    const short = text.length > TOLD_LETTERS_MAX ? `${text.slice(0, TOLD_LETTERS_MAX)}…` : text
    return `${seconds(run.time[event])} ${run.subjectOf(event)} ${short}`
  }
}
