// The canvas of the timeline, and what the mouse does in it.
import { useEffect, useMemo, useRef, useState } from 'preact/hooks'
import type { Run } from './run'
import type { Suspect } from './suspects'
import { Timeline } from './timeline'
import type { View } from './view'

/** So many pixels below a marked call are in sight. */
const BELOW_SUSPECT = 14

interface TimelineProps {
  run: Run
  view: View
  show: (view: View) => void
  cursor: number
  setCursor: (event: number) => void
  /** A mark in the lanes of the programs was clicked. */
  pick: (event: number) => void
  withMessages: boolean
  isFolded: boolean
  suspects: Suspect[]
}

export function TimelineBox({ run, view, show, cursor, setCursor, pick, withMessages, isFolded, suspects }: TimelineProps) {
  const canvas = useRef<HTMLCanvasElement>(null)
  const timeline = useMemo(() => new Timeline(run, isFolded), [run, isFolded])
  const [tip, setTip] = useState({ text: '', x: 0, y: 0 })
  const [drawn, redraw] = useState(0)

  useEffect(() => {
    const again = () => redraw((count) => count + 1)
    const watcher = new ResizeObserver(again)
    watcher.observe(canvas.current!)
    const dark = matchMedia('(prefers-color-scheme: dark)')
    dark.addEventListener('change', again)
    return () => { watcher.disconnect(); dark.removeEventListener('change', again) }
  }, [])
  // Among many programs, the one that failed must be in sight.
  useEffect(() => {
    const box = canvas.current!.parentElement!
    const bottom = timeline.programs.bottomOfFailed()
    if (bottom > box.clientHeight) box.scrollTop = bottom - box.clientHeight / 2
  }, [])
  // So must the marked calls among many clients.
  useEffect(() => {
    const box = canvas.current!.parentElement!
    const bottom = Math.max(0, ...suspects.map(({ client }) => timeline.middleOf(client) + BELOW_SUSPECT))
    if (bottom > box.scrollTop + box.clientHeight) box.scrollTop = bottom - box.clientHeight
  }, [suspects])
  // The members unfold below the programs, and must come into sight, too.
  const wasFolded = useRef(isFolded)
  useEffect(() => {
    if (wasFolded.current && !isFolded) canvas.current!.parentElement!.scrollTop = timeline.height
    wasFolded.current = isFolded
  }, [timeline, isFolded])
  useEffect(() => {
    const frame = requestAnimationFrame(() => timeline.draw(canvas.current!, view, cursor, withMessages, suspects))
    return () => cancelAnimationFrame(frame)
  }, [timeline, view, cursor, withMessages, suspects, drawn])
  useEffect(() => {
    const element = canvas.current!
    // The listener must not be passive, because it prevents the page from scrolling.
    const wheel = (event: WheelEvent) => {
      const length = view.to - view.from
      const sideways = event.shiftKey ? event.deltaY : event.deltaX
      if (Math.abs(sideways) >= Math.abs(event.deltaY)) {
        const by = (sideways / element.clientWidth) * length
        show({ from: view.from + by, to: view.to + by })
      } else {
        const [factor, at] = [1.0015 ** event.deltaY, timeline.timeAt(event.offsetX, element.clientWidth, view)]
        show({ from: at - (at - view.from) * factor, to: at + (view.to - at) * factor })
      }
      event.preventDefault()
    }
    element.addEventListener('wheel', wheel, { passive: false })
    return () => element.removeEventListener('wheel', wheel)
  }, [timeline, view, show])

  const move = (event: PointerEvent) => {
    const { offsetX: x, offsetY: y, buttons } = event
    const width = canvas.current!.clientWidth
    if (buttons & 1) setCursor(run.eventAt(timeline.timeAt(x, width, view)))
    // With programs the tooltip is placed in the window, because their long texts would not fit into the timeline.
    setTip({ text: buttons ? '' : timeline.describe(x, y, width, view), x, y: run.programs.length ? event.clientY : y })
  }
  const press = (event: PointerEvent) => {
    canvas.current!.setPointerCapture(event.pointerId)
    move(event)
    const picked = timeline.hit(event.offsetX, event.offsetY, canvas.current!.clientWidth, view)?.event
    if (picked !== undefined && event.buttons & 1) pick(picked)
  }
  return (
    <div class="timeline">
      <canvas ref={canvas} style={{ height: `${timeline.height}px` }} onPointerDown={press} onPointerMove={move}
        onPointerLeave={() => setTip({ ...tip, text: '' })} role="img" aria-label="timeline" />
      {tip.text && <div class="tooltip" style={{ left: `${Math.min(tip.x + 12, innerWidth - 420)}px`, top: `${tip.y + 14}px` }}>{tip.text}</div>}
    </div>
  )
}
