// Draws the timeline: the lanes of the programs, a lane for each member with its roles and faults, and one for the calls of each
// client.
import { Lanes } from './lanes'
import { inRows, type Hit, type Scale } from './marks'
import { Pen } from './pen'
import { Outcome } from './outcome'
import { countUpTo, Run, seconds, type Fault } from './run'
import { drawSuspects, type Suspect } from './suspects'
import type { View } from './view'

interface Lane {
  name: string
  top: number
  height: number
  /** The faults of a member, in rows so that none covers another. */
  faults: Fault[][]
}

const AXIS = 26
const ROLE = 20
const FAULT = 15
const CALL = 9
const GAP = 7
/** With more of them in view, messages and single events would only be noise. */
const MESSAGES_MAX = 600
const TICKS_MAX = 3_000
/** The width of the box with the chosen time. */
const CLOCK = 84

/** Calls that time out are long and mostly harmless. Beside a violation they must not catch the eye. */
export function callOpacity(run: Run, outcome: Outcome): number {
  return run.violations.length && outcome === Outcome.Unknown ? 0.2 : 1
}

export class Timeline {
  readonly lanes: Lane[] = []
  readonly height: number
  readonly programs: Lanes
  /** Where the names of the lanes end. */
  private left: number

  constructor(private run: Run, private isFolded: boolean) {
    this.programs = new Lanes(run, AXIS, isFolded)
    this.left = this.programs.left
    let top = this.programs.bottom
    for (const name of isFolded ? [] : run.nodes) {
      const faults = inRows(run.faults.filter((fault) => fault.nodes.includes(name)))
      const height = ROLE + faults.length * FAULT
      this.lanes.push({ name, top, height, faults })
      top += height + GAP
    }
    const callers = new Set(isFolded ? [] : run.calls.map((call) => call.client))
    for (const name of run.clients.filter((client) => callers.has(client))) {
      this.lanes.push({ name, top, height: CALL, faults: [] })
      top += CALL + 3
    }
    this.height = top + 4
  }

  timeAt(x: number, width: number, view: View): number {
    return view.from + ((x - this.left) / (width - this.left)) * (view.to - view.from)
  }

  private x(time: number, width: number, view: View): number {
    const x = this.left + ((time - view.from) / (view.to - view.from)) * (width - this.left)
    return Math.max(this.left - 5, Math.min(width + 5, x))
  }

  private eventX(event: number, width: number, view: View): number {
    const { run } = this
    return this.x(event < run.length ? run.time[event] : Infinity, width, view)
  }

  private scale(width: number, view: View): Scale {
    const end = this.eventX(this.run.length - 1, width, view)
    return { left: this.left, right: width, end, x: (event) => this.eventX(event, width, view) }
  }

  /** What is at this place in the lanes of the programs. */
  hit(x: number, y: number, width: number, view: View): Hit | undefined {
    return this.programs.hit(x, y, this.scale(width, view))
  }

  /** What is at this place, for the tooltip. */
  describe(x: number, y: number, width: number, view: View): string {
    const { run } = this
    if (y < this.programs.bottom) return this.hit(x, y, width, view)?.words ?? ''
    const lane = this.lanes.find(({ top, height }) => y >= top && y < top + height)
    if (!lane || x < this.left) return ''
    const covers = (item: { begin: number; end: number }) =>
      this.eventX(item.begin, width, view) - 2 <= x && x <= this.eventX(item.end, width, view) + 2
    if (!run.nodes.includes(lane.name)) {
      const call = run.calls.findLast((call) => call.client === lane.name && covers(call))
      if (!call) return ''
      return run.text(call.begin) + (call.end < run.length ? `\n${run.text(call.end)}` : '\nno answer')
    }
    const row = Math.floor((y - lane.top - ROLE) / FAULT)
    if (row >= 0) return lane.faults[row]?.find(covers)?.text ?? ''
    const role = run.role(lane.name, run.eventAt(this.timeAt(x, width, view)))
    const lag = run.lags.get(lane.name)?.find(covers)
    const behind = lag ? `, up to ${lag.entries} entries behind` : ''
    return role ? `${lane.name}: ${role.role}${role.role === 'down' ? '' : ` in term ${role.term}`}${behind}` : ''
  }

  draw(canvas: HTMLCanvasElement, view: View, cursor: number, withMessages: boolean, suspects: Suspect[]) {
    const ratio = window.devicePixelRatio || 1
    const width = canvas.clientWidth
    canvas.width = width * ratio
    canvas.height = this.height * ratio
    const pen = new Pen(canvas, ratio, this.left)
    this.drawAxis(pen, width, view, this.clockLeft(width, view, cursor))
    const { run } = this
    const [first, last] = [countUpTo(run.time, view.from - 1), countUpTo(run.time, view.to)]
    for (const lane of this.lanes) {
      pen.text(lane.name, 8, lane.top + Math.min(lane.height, ROLE) / 2, '--strong')
      if (run.nodes.includes(lane.name)) this.drawMember(pen, lane, width, view)
    }
    if (!this.isFolded) this.drawCalls(pen, width, view, last)
    if (last - first < TICKS_MAX) this.drawTicks(pen, width, view, first, last)
    if (withMessages) this.drawMessages(pen, width, view, first, last)
    if (run.programs.length) this.drawPrograms(pen, width, view)
    this.drawMarks(pen, width, view, cursor)
    pen.drawLabels()
    const shown = suspects.filter(({ client }) => !this.isFolded || run.isProgram(client))
    drawSuspects(pen, shown, this.scale(width, view), (client) => this.middleOf(client))
  }

  /** Where the calls of a client are. */
  middleOf(client: string): number {
    return this.programs.middleOfCalls(client) ?? (this.lanes.find(({ name }) => name === client)?.top ?? 0) + CALL / 2
  }

  /** Where the box with the chosen time begins, if that time is in view. */
  private clockLeft(width: number, view: View, cursor: number): number | undefined {
    const time = this.run.time[cursor]
    return time < view.from || time > view.to ? undefined : Math.min(this.x(time, width, view), width - CLOCK)
  }

  private drawAxis(pen: Pen, width: number, view: View, clock: number | undefined) {
    const step = niceStep((view.to - view.from) / ((width - this.left) / 110))
    const digits = Math.max(0, 6 - Math.floor(Math.log10(step)))
    const last = this.run.programs.length ? Math.min(view.to, this.run.time[this.run.length - 1]) : view.to
    for (let time = Math.ceil(view.from / step) * step; time <= last; time += step) {
      const x = this.x(time, width, view)
      pen.line(x, AXIS - 5, x, this.height, '--grid')
      const label = `${(time / 1e6).toFixed(digits)}s`
      const right = x + pen.widthOf(label) + 12
      const isCovered = clock !== undefined && right > clock && x < clock + CLOCK
      if (!isCovered && right <= width + 8) pen.label(label, x + 4, 10, '--weak', '--background')
    }
  }

  /** There may be room after the end of the run, in which the members are nothing any more. */
  private drawPrograms(pen: Pen, width: number, view: View) {
    const scale = this.scale(width, view)
    pen.box(scale.end, this.programs.bottom, width - scale.end, this.height, '--background')
    this.programs.draw(pen, scale)
  }

  private drawMember(pen: Pen, lane: Lane, width: number, view: View) {
    // Labels are drawn last, so they must keep out of the room after the end of the run by themselves.
    const edge = this.run.programs.length ? this.scale(width, view).end : width
    for (const { begin, end, role, term } of this.run.roles.get(lane.name) ?? []) {
      const [left, right] = [this.eventX(begin, width, view), this.eventX(end, width, view)]
      if (right < this.left || left > width) continue
      pen.box(left, lane.top, Math.max(1, right - left), ROLE - 2, `--${role}`)
      const label = role === 'down' ? 'down' : `${role} ${term}`
      pen.textIn(label, left, Math.min(right, edge), lane.top + ROLE / 2 - 1, role === 'leader' ? '--on-leader' : '--text', `--${role}`)
    }
    for (const { begin, end } of this.run.lags.get(lane.name) ?? []) {
      const [left, right] = [this.eventX(begin, width, view), this.eventX(end, width, view)]
      if (right >= this.left && left <= width) pen.box(left, lane.top + ROLE - 5, Math.max(1, right - left), 3, '--behind')
    }
    lane.faults.forEach((row, place) => {
      const top = lane.top + ROLE + place * FAULT
      for (const fault of row) {
        const [left, right] = [this.eventX(fault.begin, width, view), this.eventX(fault.end, width, view)]
        if (right < this.left || left > width) continue
        pen.box(left, top, Math.max(2, right - left), FAULT - 3, '--fault')
        pen.textIn(fault.kind, left, Math.min(right, edge), top + (FAULT - 3) / 2, '--text', '--fault')
      }
    })
  }

  /** Calls that would cover the same pixel as the one before are left out. */
  private drawCalls(pen: Pen, width: number, view: View, last: number) {
    const lanes = new Map(this.lanes.map((lane) => [lane.name, lane]))
    const drawn = new Map<string, number>()
    for (const { begin, end, outcome, client, reads } of this.run.calls) {
      if (begin >= last) break
      const right = this.eventX(end, width, view)
      const key = client + outcome + reads
      if (right < this.left || right < (drawn.get(key) ?? 0) + 1) continue
      drawn.set(key, right)
      const left = this.eventX(begin, width, view)
      const lane = lanes.get(client)!
      // The outcome can also be told by the height, and reads are thinner than writes.
      const height = (outcome === Outcome.Ok ? 4 : CALL) - (reads ? 2 : 0)
      const color = ['--ok', '--failed', '--unknown'][outcome]
      pen.box(left, lane.top + (CALL - height) / 2, Math.max(1.5, right - left - 1), height, color, callOpacity(this.run, outcome))
    }
  }

  private drawTicks(pen: Pen, width: number, view: View, first: number, last: number) {
    const tops = new Map(this.lanes.map((lane) => [lane.name, lane.top]))
    for (let event = first; event < last; event++) {
      const subject = this.run.subjectOf(event)
      const top = tops.get(subject)
      if (top === undefined || !subject.startsWith('n') || this.run.isHeartbeat(event)) continue
      const x = this.eventX(event, width, view)
      pen.line(x, top + ROLE - 6, x, top + ROLE - 2, '--strong')
    }
  }

  private drawMessages(pen: Pen, width: number, view: View, first: number, last: number) {
    const { run } = this
    const from = countUpTo(run.received, first - 1)
    const shown = []
    for (let at = from; at < run.received.length && shown.length <= MESSAGES_MAX; at++) {
      if (run.sent[at] >= last && run.received[at] >= last) break
      if (run.sent[at] < last && !run.isHeartbeat(run.sent[at])) shown.push(at)
    }
    if (shown.length > MESSAGES_MAX) return
    const middle = new Map(this.lanes.map((lane) => [lane.name, lane.top + ROLE / 2 - 1]))
    for (const at of shown) {
      const [from, to] = [middle.get(run.subjectOf(run.sent[at])), middle.get(run.subjectOf(run.received[at]))]
      if (from === undefined || to === undefined) continue
      const [left, right] = [this.eventX(run.sent[at], width, view), this.eventX(run.received[at], width, view)]
      pen.line(left, from, right, to, '--message')
      pen.dot(right, to, '--message')
    }
  }

  private drawMarks(pen: Pen, width: number, view: View, cursor: number) {
    for (const { event } of this.run.violations) {
      const time = this.run.time[event]
      if (time < view.from || time > view.to) continue
      const x = this.x(time, width, view)
      pen.line(x, 0, x, this.height, '--violated', 2)
      pen.flag(x, 0, '--violated')
    }
    const left = this.clockLeft(width, view, cursor)
    if (left === undefined) return
    const time = this.run.time[cursor]
    const x = this.x(time, width, view)
    pen.line(x, 0, x, this.height, '--cursor', 1.5)
    pen.box(left, 0, CLOCK, 18, '--cursor')
    pen.text(seconds(time), left + 6, 9.5, '--background')
  }
}

/** The least of 1, 2, 5, 10, 20, ... that is not below `least`. */
function niceStep(least: number): number {
  const power = 10 ** Math.floor(Math.log10(Math.max(1, least)))
  return power * [1, 2, 5, 10].find((factor) => factor * power >= least)!
}
