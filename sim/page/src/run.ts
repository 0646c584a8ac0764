// The data of a run, as `sim/engine/src/report/page` writes it. Events are named by their places in the timeline.
import type { Outcome } from './outcome'
import { readPrograms, type Program, type ProgramData } from './programs'

interface Texts {
  templates: string[]
  of: number[]
  numbers: number[][][]
}

export interface Violation {
  checker: string
  event: number
  subject: string
  expected: string
  got: string
  /** Of a panic: a line for each function that was on the stack. Of a program: its last output. */
  backtrace: string
  story: number[]
  /** The events with which the calls that it is about begin and return. Several calls contradict each other. */
  calls: number[]
  /** An `svg` element with the cycle, in which all values are escaped, or an empty text. */
  drawing: string
}

export interface CheckerRow {
  name: string
  result: 'holds' | 'violated' | 'undecided'
  checked: number
  undecided: number
}

interface Data {
  claim: string
  summary: {
    scenario: string
    seed: number
    bug: string | null
    result: 'holds' | 'violated' | 'undecided'
    why: string[]
    checkers: CheckerRow[]
  }
  replay: string
  report: string
  violations: Violation[]
  /** The place of the violation that convinces most. */
  headline: number
  members: string
  is_cut: boolean
  programs: ProgramData[]
  folds_members: boolean
  timeline: {
    sequence: number[]
    time: number[]
    subjects: string[]
    subject: number[]
    text: Texts
    kind: number[]
    faults: Fault[]
    applied: [number[], number[], number[]]
    calls: [number[], number[], number[]]
    messages: [number[], number[]]
    roles: string[]
    role: [number[], number[], number[], number[]]
    rows: string[]
    state: [number[], number[], number[]]
    state_text: Texts
  }
}

enum Kind { Other, Heartbeat, Read }

export interface Call { begin: number; end: number; outcome: Outcome; client: string; reads: boolean }
export interface Fault { begin: number; end: number; text: string; kind: string; nodes: string[] }
/** From one event to another, a member had applied at most so many entries less than the one with most. */
export interface Lag { begin: number; end: number; entries: number }
/** What a member was from one event to another. */
export interface Role { begin: number; end: number; role: string; term: number }

/** A member that is at least this many entries behind the one that has applied most is shown as behind. */
export const LAG_MIN = 20

/** Turns differences into the numbers themselves. */
function sums(differences: number[]): Float64Array {
  const numbers = new Float64Array(differences.length)
  let sum = 0
  for (let at = 0; at < numbers.length; at++) numbers[at] = sum += differences[at]
  return numbers
}

/** The number of elements that are not above `limit`, in a list in ascending order. */
export function countUpTo(list: ArrayLike<number>, limit: number): number {
  let [low, high] = [0, list.length]
  while (low < high) {
    const middle = (low + high) >> 1
    if (list[middle] <= limit) low = middle + 1
    else high = middle
  }
  return low
}

/** Many texts that share templates. */
class TextList {
  private parts: string[][]
  private numbers: Float64Array[][]
  /** The place of each text among those with its template. */
  private place: Uint32Array

  constructor(private texts: Texts) {
    this.parts = texts.templates.map((template) => template.split('\u0001'))
    this.numbers = texts.numbers.map((columns) => columns.map(sums))
    this.place = new Uint32Array(texts.of.length)
    const counts = new Uint32Array(texts.templates.length)
    texts.of.forEach((template, at) => { this.place[at] = counts[template]++ })
  }

  get(at: number): string {
    const template = this.texts.of[at]
    const [parts, place] = [this.parts[template], this.place[at]]
    let text = parts[0]
    for (let next = 1; next < parts.length; next++) {
      const number = this.numbers[template][next - 1][place]
      text += (number < 0 ? String(-number).slice(1) : number) + parts[next]
    }
    return text
  }

  /** The places of the texts that match a pattern, which must not look at their numbers. */
  matching(pattern: RegExp): number[] {
    const matches = this.texts.templates.map((template) => pattern.test(template))
    return [...this.texts.of.keys()].filter((at) => matches[this.texts.of[at]])
  }
}

export class Run {
  readonly claim; readonly summary; readonly replay; readonly report; readonly members; readonly isCut
  /** The one that convinces most, and then the others in the order of time. */
  readonly violations: Violation[]
  /** The number of events. */
  readonly length: number
  /** The number of each event in events.txt. */
  readonly sequence: Float64Array
  /** In microseconds. */
  readonly time: Float64Array
  readonly nodes: string[]
  readonly clients: string[]
  readonly programs: Program[]
  /** The run is about its programs, and no member has broken a guarantee. */
  readonly foldsMembers: boolean
  /** The events with which a member revokes a lease that has expired. Only in a run with programs. */
  readonly expiries: number[]
  readonly calls: Call[]
  readonly faults: Fault[]
  readonly roles = new Map<string, Role[]>()
  readonly lags = new Map<string, Lag[]>()
  /** The names of a member's state, such as `log`. */
  readonly rows: string[]
  /** Events by which messages were sent, and by which they arrived. */
  readonly sent: Float64Array
  readonly received: Float64Array
  private kinds: Float64Array
  readonly subjects: string[]
  private subject: Float64Array
  private texts: TextList
  private stateTexts: TextList
  /** By node and row: the events that changed the text, and the places of the texts. */
  private changes = new Map<string, { events: number[]; texts: number[] }>()

  constructor(data: Data) {
    const timeline = data.timeline
    this.claim = data.claim
    this.summary = data.summary
    this.replay = data.replay
    this.report = data.report
    const isHeadline = (_: Violation, at: number) => at === data.headline
    this.violations = [...data.violations.filter(isHeadline), ...data.violations.filter((other, at) => !isHeadline(other, at))]
    this.members = data.members
    this.isCut = data.is_cut
    this.length = timeline.time.length
    this.sequence = sums(timeline.sequence)
    this.time = sums(timeline.time)
    this.subjects = timeline.subjects
    this.subject = sums(timeline.subject)
    this.texts = new TextList(timeline.text)
    this.kinds = sums(timeline.kind)
    this.programs = readPrograms(data.programs, this.length)
    this.foldsMembers = data.folds_members
    this.expiries = this.programs.length ? this.texts.matching(/^revokes lease \S+, which has expired/) : []
    const named = (letter: string) => {
      const names = this.subjects.filter((subject) => new RegExp(`^${letter}\\d+$`).test(subject) && !this.isProgram(subject))
      return names.sort((a, b) => Number(a.slice(1)) - Number(b.slice(1)))
    }
    this.nodes = named('n')
    this.clients = named('c')
    const [begins, ends, outcomes] = timeline.calls.map(sums)
    this.calls = Array.from(begins, (begin, at) =>
      ({ begin, end: ends[at] || this.length, outcome: outcomes[at], client: this.subjectOf(begin), reads: this.kinds[begin] === Kind.Read }))
    this.calls.sort((a, b) => a.begin - b.begin);
    [this.sent, this.received] = timeline.messages.map(sums)
    this.faults = timeline.faults.map((fault) => ({ ...fault, end: fault.end || this.length }))
    this.readRoles(timeline.roles, timeline.role.map(sums))
    this.rows = timeline.rows
    this.stateTexts = new TextList(timeline.state_text)
    const [events, nodes, rows] = timeline.state.map(sums)
    events.forEach((event, at) => {
      const key = `n${nodes[at]} ${this.rows[rows[at]]}`
      const changes = this.changes.get(key) ?? { events: [], texts: [] }
      this.changes.set(key, changes)
      changes.events.push(event)
      changes.texts.push(at)
    })
    this.readLags(timeline.applied.map(sums))
  }

  isProgram(subject: string): boolean {
    return this.programs.some((program) => program.name === subject)
  }

  isHeartbeat(event: number): boolean {
    return this.kinds[event] === Kind.Heartbeat
  }

  /** Notes where a member is far behind. */
  private readLags([events, nodes, indexes]: Float64Array[]) {
    const [applied, open] = [new Map<string, number>(), new Map<string, Lag>()]
    events.forEach((event, at) => {
      applied.set(`n${nodes[at]}`, indexes[at])
      const most = Math.max(...applied.values())
      for (const node of this.nodes) {
        let entries = most - (applied.get(node) ?? most)
        if (entries >= LAG_MIN && this.role(node, event)?.role === 'down') entries = 0
        const lag = open.get(node)
        if (lag && entries >= LAG_MIN) {
          lag.entries = Math.max(lag.entries, entries)
        } else if (lag) {
          lag.end = event
          open.delete(node)
        } else if (entries >= LAG_MIN) {
          const lag = { begin: event, end: this.length, entries }
          open.set(node, lag)
          this.lags.set(node, [...(this.lags.get(node) ?? []), lag])
        }
      }
    })
  }

  subjectOf(event: number): string {
    return event < this.length ? this.subjects[this.subject[event]] : ''
  }

  text(event: number): string {
    return event < this.length ? this.texts.get(event) : ''
  }

  /** A row of a node's state after an event. Empty if there is none. */
  state(node: string, row: string, event: number): string {
    const changes = this.changes.get(`${node} ${row}`)
    const count = changes ? countUpTo(changes.events, event) : 0
    return count ? this.stateTexts.get(changes!.texts[count - 1]) : ''
  }

  role(node: string, event: number): Role | undefined {
    return this.roles.get(node)?.find((role) => role.begin <= event && event < role.end)
  }

  /** The last event up to this time, in microseconds. */
  eventAt(time: number): number {
    return Math.max(0, countUpTo(this.time, time) - 1)
  }

  private readRoles(names: string[], [events, nodes, roles, terms]: Float64Array[]) {
    events.forEach((begin, at) => {
      const node = `n${nodes[at]}`
      const list = this.roles.get(node) ?? []
      this.roles.set(node, list)
      if (list.length) list[list.length - 1].end = begin
      list.push({ begin, end: this.length, role: names[roles[at]], term: terms[at] })
    })
  }
}

/** Reads the data in the page. */
export async function load(): Promise<Run> {
  const text = document.getElementById('run')!.textContent!.trim()
  const bytes = Uint8Array.from(atob(text), (char) => char.charCodeAt(0))
  const stream = new Blob([bytes]).stream().pipeThrough(new DecompressionStream('gzip'))
  return new Run(await new Response(stream).json())
}

/** `5.680123s` */
export function seconds(time: number): string {
  return `${(time / 1e6).toFixed(6)}s`
}
