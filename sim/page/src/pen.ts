// Draws shapes and texts on a canvas.

const LETTERS_MIN = 5
const LABEL_HEIGHT = 12

interface Label {
  text: string
  x: number
  y: number
  color: string
  ground: string
}

/** Colours are the names of CSS variables. */
export class Pen {
  readonly context: CanvasRenderingContext2D
  private colors = new Map<string, string>()
  private labels: Label[] = []
  private style: CSSStyleDeclaration

  /** `left` is where the names of the lanes end. */
  constructor(canvas: HTMLCanvasElement, ratio: number, private left: number) {
    this.context = canvas.getContext('2d')!
    this.context.scale(ratio, ratio)
    this.context.textBaseline = 'middle'
    this.style = getComputedStyle(canvas)
    this.context.font = `11px ${this.style.fontFamily}`
  }

  private color(name: string): string {
    const known = this.colors.get(name) ?? this.style.getPropertyValue(name)
    this.colors.set(name, known)
    return known
  }

  box(x: number, y: number, width: number, height: number, color: string, opacity = 1) {
    this.context.globalAlpha = opacity
    this.context.fillStyle = this.color(color)
    this.context.fillRect(x, y, width, height)
    this.context.globalAlpha = 1
  }

  line(x1: number, y1: number, x2: number, y2: number, color: string, width = 1) {
    this.context.strokeStyle = this.color(color)
    this.context.lineWidth = width
    this.context.beginPath()
    this.context.moveTo(x1, y1)
    this.context.lineTo(x2, y2)
    this.context.stroke()
  }

  dot(x: number, y: number, color: string) {
    this.context.fillStyle = this.color(color)
    this.context.beginPath()
    this.context.arc(x, y, 2, 0, 2 * Math.PI)
    this.context.fill()
  }

  cross(x: number, y: number, color: string) {
    this.line(x - 4, y - 4, x + 4, y + 4, color, 2)
    this.line(x - 4, y + 4, x + 4, y - 4, color, 2)
  }

  flag(x: number, y: number, color: string) {
    this.context.fillStyle = this.color(color)
    this.context.beginPath()
    this.context.moveTo(x - 6, y)
    this.context.lineTo(x + 6, y)
    this.context.lineTo(x, y + 9)
    this.context.fill()
  }

  text(text: string, x: number, y: number, color: string) {
    this.context.fillStyle = this.color(color)
    this.context.fillText(text, x, y)
  }

  /** A text that waits for `drawLabels`, so that no line crosses it. `ground` is the colour of what it stands on. */
  label(text: string, x: number, y: number, color: string, ground: string) {
    if (text) this.labels.push({ text, x, y, color, ground })
  }

  drawLabels() {
    for (const { text, x, y, color, ground } of this.labels.splice(0)) {
      this.box(x - 2, Math.round(y - LABEL_HEIGHT / 2), this.widthOf(text) + 4, LABEL_HEIGHT, ground)
      this.text(text, x, y, color)
    }
  }

  widthOf(text: string): number {
    return this.context.measureText(text).width
  }

  /** The text, or as much of it as has this width. Empty if that is too little to read. */
  shorten(text: string, width: number): string {
    if (this.widthOf(text) <= width) return text
    let length = Math.min(text.length, Math.floor(width / 3))
    while (length >= LETTERS_MIN && this.widthOf(`${text.slice(0, length)}…`) > width) length--
    return length >= LETTERS_MIN ? `${text.slice(0, length)}…` : ''
  }

  /** A label, if it fits between these places. */
  textIn(text: string, left: number, right: number, y: number, color: string, ground: string) {
    const start = Math.max(left, this.left)
    if (this.widthOf(text) + 8 <= right - start) this.label(text, start + 4, y, color, ground)
  }
}
