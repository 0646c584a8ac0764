// Rows of marks in the timeline: how they are drawn, and which of them are under the mouse.
import type { Pen } from './pen'
import type { Span } from './programs'

/** Places in the canvas, in pixels. */
export interface Scale {
  /** Where the timeline begins and ends. */
  left: number
  right: number
  /** Where the run ends. */
  end: number
  x: (event: number) => number
}

export type Shape = 'band' | 'call' | 'failed' | 'unanswered' | 'dot' | 'cross' | 'flag'

export interface Mark extends Span {
  shape: Shape
  color: string
  label?: string
  /** Stands in the mark if the label does not fit. */
  short?: string
  /** If it has no end, it is drawn beyond the end of the run. */
  outlasts?: boolean
  words: () => string
}

export interface Row {
  top: number
  height: number
  /** Later ones cover earlier ones. Those with labels are in the order of time. */
  marks: Mark[]
}

export interface Hit {
  words: string
  /** The event that a click chooses. A long band has none, so that a click chooses the moment. */
  event?: number
}

const CALL_HEIGHTS = { call: 7, failed: 12, unanswered: 2 }
const WIDTH_MIN = 3
/** The mouse may be so far from a mark. */
const NEAR = 4
/** So many marks at one place are told. */
const TOLD_MAX = 3

function edges(mark: Mark, scale: Scale): [number, number] {
  const right = scale.x(mark.end)
  return [scale.x(mark.begin), mark.outlasts ? right : Math.min(right, scale.end)]
}

/** Marks without labels that would cover the same pixel as the one before are left out. */
export function drawRow(pen: Pen, row: Row, scale: Scale) {
  const middle = row.top + row.height / 2
  const drawn = new Map<Shape, number>()
  row.marks.forEach((mark, at) => {
    const [begin, right] = edges(mark, scale)
    if (right < scale.left || begin > scale.right) return
    if (!mark.label && Math.abs(right - (drawn.get(mark.shape) ?? 0)) < 1) return
    drawn.set(mark.shape, right)
    const left = Math.max(begin, scale.left)
    const width = Math.max(WIDTH_MIN, right - left - 1)
    const { shape, color } = mark
    if (shape === 'dot') pen.dot(left, middle, color)
    else if (shape === 'cross') pen.cross(left, middle, color)
    else if (shape === 'flag') pen.flag(left, middle - 4, color)
    else if (shape === 'band') pen.box(left, row.top, width, row.height, color)
    else pen.box(left, middle - CALL_HEIGHTS[shape] / 2, width, CALL_HEIGHTS[shape], color)
    const next = row.marks[at + 1] as Mark | undefined
    drawLabel(pen, mark, [left, left + width, Math.min(scale.right, next ? scale.x(next.begin) : Infinity)], middle + 0.5)
  })
}

/** A label that does not fit into its mark, and has no short form, stands before the next mark if there is room. */
function drawLabel(pen: Pen, { label, short, color }: Mark, [left, right, next]: [number, number, number], y: number) {
  if (!label) return
  const inside = Math.min(right, next) - left - 8
  const width = pen.widthOf(label)
  const text = width > inside && short ? short : label
  if (width > inside && !short && width + 10 <= next - right) pen.label(label, right + 5, y, '--text', '--background')
  else pen.label(pen.shorten(text, inside), left + 4, y, color === '--violated' ? '--background' : '--text', color)
}

export function hitRow(row: Row, x: number, scale: Scale): Hit | undefined {
  const near = row.marks.filter((mark) => {
    const [left, right] = edges(mark, scale)
    return left - NEAR <= x && x <= right + NEAR
  })
  if (!near.length) return undefined
  const told = near.slice(-TOLD_MAX).sort((a, b) => a.begin - b.begin)
  const more = near.length > told.length ? [`and ${near.length - told.length} more; zoom in to see them`] : []
  const chosen = told.findLast((mark) => mark.shape !== 'band' || x - scale.x(mark.begin) <= NEAR)
  return { words: [...told.map((mark) => mark.words()), ...more].join('\n'), event: chosen?.begin }
}

/** Puts spans into as few rows as possible, so that none overlaps another. */
export function inRows<Item extends Span>(spans: Item[]): Item[][] {
  const rows: Item[][] = []
  for (const span of spans) {
    const row = rows.find((row) => row[row.length - 1].end <= span.begin)
    if (row) row.push(span)
    else rows.push([span])
  }
  return rows
}
