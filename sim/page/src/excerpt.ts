// Which lines of a long list are in the document. Lines wrap, so only the height of those is known: the others count as one row.
import type { RefObject } from 'preact'
import { useLayoutEffect, useState } from 'preact/hooks'

/** The height of a line that does not wrap. */
export const LINE = 20
/** So many lines before and after the anchor are in the document. */
const AROUND = 120
/** The excerpt moves when its edge is this near to what is in sight, in pixels. */
const NEAR = 200

/** A line that keeps its distance from the top of the box when the excerpt moves. */
interface Anchor {
  at: number
  offset: number
}

export interface Excerpt {
  first: number
  /** The line after the last one. */
  end: number
  onScroll: () => void
}

/** `box` scrolls, and has an `li` for each line of the excerpt. The selected line is brought into sight. */
export function useExcerpt(box: RefObject<HTMLElement | null>, list: ArrayLike<number>, selected: number): Excerpt {
  const [anchor, setAnchor] = useState<Anchor>({ at: 0, offset: 0 })
  const middle = Math.min(anchor.at, list.length - 1)
  const first = Math.max(0, middle - AROUND)
  const end = Math.min(list.length, middle + AROUND)
  const lines = () => [...box.current!.querySelectorAll('li')]

  useLayoutEffect(() => {
    box.current!.scrollTop = (lines()[middle - first]?.offsetTop ?? 0) - anchor.offset
  }, [anchor])
  useLayoutEffect(() => {
    const { scrollTop, clientHeight } = box.current!
    const line = lines()[selected - first] as HTMLElement | undefined
    if (line && line.offsetTop >= scrollTop + LINE && bottomOf(line) <= scrollTop + clientHeight - LINE) return
    const offset = Math.min(clientHeight * 0.7, clientHeight - (line?.offsetHeight ?? 3 * LINE))
    setAnchor({ at: Math.max(0, selected), offset: Math.max(0, offset) })
  }, [selected, list])

  const onScroll = () => {
    const { scrollTop, scrollHeight, clientHeight } = box.current!
    const shown = lines()
    if (!shown.length) return
    const top = shown[0].offsetTop
    const bottom = bottomOf(shown[shown.length - 1])
    const lacksEarlier = first > 0 && scrollTop < top + NEAR
    const lacksLater = end < list.length && scrollTop + clientHeight > bottom - NEAR
    if (!lacksEarlier && !lacksLater) return
    const inSight = shown.findIndex((line) => bottomOf(line) > scrollTop)
    if (scrollTop + clientHeight >= scrollHeight - 1) setAnchor({ at: list.length - 1, offset: 0 })
    else if (scrollTop < top) setAnchor({ at: Math.floor(scrollTop / LINE), offset: 0 })
    else if (inSight < 0) setAnchor({ at: end + Math.floor((scrollTop - bottom) / LINE), offset: 0 })
    else setAnchor({ at: first + inSight, offset: shown[inSight].offsetTop - scrollTop })
  }
  return { first, end, onScroll }
}

function bottomOf(line: HTMLElement): number {
  return line.offsetTop + line.offsetHeight
}
