// The calls that a violation is about: which they are, and how the timeline marks and joins them.
import type { Scale } from './marks'
import type { Pen } from './pen'
import type { Call, Run, Violation } from './run'

export interface Suspect extends Call {
  /** Such as `c6#41`, or `#41` for a call that a program has printed. */
  name: string
  /** The name, the request and the answer, in short. */
  label: string
}

/** A suspect in the canvas, in pixels. */
interface Place {
  suspect: Suspect
  left: number
  right: number
  y: number
}

interface Tag {
  left: number
  right: number
  y: number
}

/** A call often lasts less than a pixel. */
const WIDTH_MIN = 8
const HEIGHT = 11
const TAG_HEIGHT = 16
const TAG_WIDTH_MAX = 340
const PADDING = 5
/** Between a mark and its tag. */
const GAP = 5

/** In the order in which they begin. */
export function suspectsOf(run: Run, violation: Violation | undefined): Suspect[] {
  const events = new Set(violation?.calls)
  const ofPrograms = run.programs.flatMap(({ name, calls }) => calls.map((call) => ({ ...call, client: name, reads: false })))
  const calls = [...run.calls, ...ofPrograms].filter(({ begin, end }) => events.has(begin) || events.has(end))
  return calls.sort((a, b) => a.begin - b.begin).map((call) => {
    const text = run.text(call.begin)
    const name = text.split(' ')[0]
    const request = text.replace(/^.*? calls /, '').replace(/ ".*/, '')
    const answer = run.text(call.end).replace(/^.*? returns: /, '').replace(/ \(.*|, from \S+$/, '')
    // The request of a simulated client begins with the member that it goes to.
    const what = run.isProgram(call.client) ? text.replace(/^.*? calls /, '') : `at ${request}`
    return { ...call, name, label: `${name} ${what} → ${answer || 'no answer'}` }
  })
}

/** `middleOf` tells where the lane of a client is. */
export function drawSuspects(pen: Pen, suspects: Suspect[], scale: Scale, middleOf: (client: string) => number) {
  const places = suspects.map((suspect) => {
    const right = scale.x(suspect.end)
    return { suspect, left: Math.min(scale.x(suspect.begin), right - WIDTH_MIN), right, y: middleOf(suspect.client) }
  })
  const inSight = places.filter(({ suspect, right }) => right >= scale.left && scale.x(suspect.begin) <= scale.right)
  if (!inSight.length) return
  places.slice(1).forEach((place, at) => join(pen, places[at], place))
  const tags: Tag[] = []
  for (const place of inSight) {
    const { left, right, y } = place
    pen.box(left - 1, y - HEIGHT / 2 - 1, right - left + 2, HEIGHT + 2, '--background')
    pen.box(left, y - HEIGHT / 2, right - left, HEIGHT, '--violated')
    tags.push(drawTag(pen, place, scale, place === places[places.length - 1], tags))
  }
}

/** From the answer of one call to the beginning of the next. */
function join(pen: Pen, from: Place, to: Place) {
  pen.line(from.right - WIDTH_MIN / 2, from.y, to.left + WIDTH_MIN / 2, to.y, '--violated', 2.5)
}

/** The tags point away from each other where there is room, so that the line between the calls stays free. */
function drawTag(pen: Pen, place: Place, scale: Scale, isLast: boolean, others: Tag[]): Tag {
  const { name, label } = place.suspect
  const before = place.left - GAP - scale.left
  const after = scale.right - place.right - GAP
  const least = pen.widthOf(name) + 2 * PADDING
  const isAfter = isLast ? after >= least : before < least
  const room = Math.min(TAG_WIDTH_MAX, isAfter ? after : before) - 2 * PADDING - 2
  const short = pen.shorten(label, room)
  const text = short.startsWith(name) ? short : name
  const width = pen.widthOf(text) + 2 * PADDING
  const wanted = isAfter ? place.right + GAP : place.left - GAP - width
  const left = Math.max(scale.left, Math.min(wanted, scale.right - width))
  const tag = { left, right: left + width, y: place.y }
  while (others.some((other) => overlap(tag, other))) tag.y -= TAG_HEIGHT + 1
  pen.box(left, tag.y - TAG_HEIGHT / 2, width, TAG_HEIGHT, '--violated')
  pen.text(text, left + PADDING, tag.y + 0.5, '--background')
  return tag
}

function overlap(a: Tag, b: Tag): boolean {
  return a.left < b.right && b.left < a.right && Math.abs(a.y - b.y) < TAG_HEIGHT
}
