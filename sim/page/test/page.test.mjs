// Opens the page of a failing run in Chromium, from disk, and looks for the cause as a developer would.
import assert from 'node:assert/strict'
import { after, before, beforeEach, test } from 'node:test'
import { Bench, settled as pageSettled } from './bench.mjs'

const LOSS = ['scenarios/crash/rolling-power-loss.toml', '--seed', '1', '--inject-bug', 'early-durable']
const STALE = ['network/isolated-member-reads', '--seed', '8', '--inject-bug', 'stale-read']
const PANIC = ['scenarios/mixed/calm.toml', '--inject-bug', 'panic']

const bench = new Bench()
const { problems } = bench
let address
let stale
let page

before(async () => {
  await bench.start()
  address = bench.run(LOSS)
  stale = bench.run(STALE)
})

after(() => bench.stop())

beforeEach(async () => {
  page = await bench.open(address, { width: 1440, height: 900 })
})

const settled = () => pageSettled(page)
const moment = () => page.locator('main .bar').first().textContent()
const events = () => page.locator('.events li').allTextContents()
const inAddress = (name) => new URLSearchParams(new URL(page.url()).hash.slice(1)).get(name)
const openStale = async (hash = '') => { page = await bench.open(stale + hash, { width: 1280, height: 720 }) }

/** Does something that changes the address, and waits for that. */
async function navigate(action) {
  const before = page.url()
  await action()
  await page.waitForURL((url) => url.href !== before)
}

/** Has the timeline drawn again, and tells where the tags of calls are, and whether a place has their colour. */
const drawn = (places = []) => page.locator('.timeline canvas').evaluate(async (canvas, places) => {
  const context = canvas.getContext('2d')
  const texts = new Map()
  context.fillText = (text, x, y) => {
    texts.set(text, { text, left: x, right: x + context.measureText(text).width, y })
    CanvasRenderingContext2D.prototype.fillText.call(context, text, x, y)
  }
  dispatchEvent(new KeyboardEvent('keydown', { key: 'm' }))
  while (!texts.size) await new Promise(requestAnimationFrame)
  context.fillStyle = getComputedStyle(canvas).getPropertyValue('--violated')
  const colorAt = ([x, y]) => [...context.getImageData(x, y, 1, 1).data.slice(0, 3)].map((part) => part.toString(16).padStart(2, '0'))
  return {
    tags: [...texts.values()].filter(({ text }) => /^c\d+#/.test(text)),
    areMarked: places.map((place) => `#${colorAt(place).join('')}` === context.fillStyle),
  }
}, places)

/** The lines of the story, each with its time in seconds. */
const storyLines = async () => (await events()).map((text) => ({ text, time: Number.parseFloat(text) }))

test('it opens at the violation that convinces most, and says when the others were', async () => {
  await openStale()
  const findings = await page.locator('.finding').allTextContents()
  assert.match(findings[0], /^strict_serializability/)
  assert.equal(await page.locator('.finding.selected').textContent(), findings[0])
  assert.match(findings.join('\n'), /^quorums \S+, earlier.*\nkey_linearizability \S+, same time/m)
  const lines = await storyLines()
  const fault = lines.find(({ text }) => text.includes('partition'))
  const from = Number(inAddress('from'))
  const to = Number(inAddress('to'))
  assert.ok(from < fault.time && lines.at(-1).time < to, `${from} to ${to}`)
  assert.ok(to - from < 2 * (lines.at(-1).time - fault.time), 'the story fills the timeline')
  assert.deepEqual(problems, [])
})

test('the calls that contradict each other are named, marked and joined', async () => {
  await openStale()
  const names = (await events()).flatMap((line) => line.match(/c\d+#\d+(?= calls)/) ?? [])
  assert.equal(await page.locator('.legend .suspects').textContent(), `${names.join(' and ')} contradict each other`)
  const { tags } = await drawn()
  assert.deepEqual(tags.map(({ text }) => text.split(' ')[0]), names)
  const [write, read] = tags
  assert.ok(write.left > 0 && write.right < read.left && read.right < 1280, JSON.stringify(tags))
  const between = [(write.right + read.left) / 2, (write.y + read.y) / 2]
  const { areMarked } = await drawn([[write.right + 14, write.y], between, [read.left - 14, read.y]])
  assert.deepEqual(areMarked, [true, true, true])
  assert.deepEqual(problems, [])
})

test('buttons lead to the whole run, and back to the violation', async () => {
  await openStale()
  const opening = page.url()
  await navigate(() => page.getByRole('button', { name: 'Show the whole run' }).click())
  assert.ok(Number(inAddress('from')) === 0 && Number(inAddress('to')) > 60, page.url())
  assert.equal((await drawn()).tags.length, 2)
  await navigate(() => page.getByRole('button', { name: 'Show the violation' }).click())
  assert.equal(page.url(), opening)
})

test('an address with a moment wins, and keeps the chosen violation', async () => {
  await openStale('#event=100&from=0&to=2')
  assert.match(await moment(), /after event 100$/)
  assert.deepEqual((await drawn()).tags, [])
  await page.locator('.finding b', { hasText: 'quorums' }).click()
  await page.waitForURL(/violation=quorums/)
  await openStale(new URL(page.url()).hash)
  assert.match(await page.locator('.finding.selected').textContent(), /^quorums/)
  assert.equal((await drawn()).tags.length, 1)
})

test('long lines wrap, and a long list scrolls without gaps to both of its ends', async () => {
  await openStale()
  const list = page.locator('.events')
  assert.ok(await list.evaluate((box) => box.scrollWidth <= box.clientWidth))
  assert.ok(await list.evaluate((box) => [...box.querySelectorAll('li')].some((line) => line.offsetHeight > 20)))
  await page.getByRole('button', { name: 'Events', exact: true }).click()
  const isFull = (box) => {
    const { top, bottom } = box.getBoundingClientRect()
    const lines = [...box.querySelectorAll('li')].map((line) => line.getBoundingClientRect())
    return lines[0].top <= top + 1 && lines.at(-1).bottom >= bottom - 1
  }
  for (const share of [0.5, 1, 0.2, 0]) {
    await list.evaluate((box, share) => { box.scrollTop = box.scrollHeight * share }, share)
    await page.waitForFunction(isFull, await list.elementHandle())
  }
  assert.match((await events())[0], /^ *0\.000000s/)
  assert.deepEqual(problems, [])
})

test('a loss shows the confirmation, the crash and the loss, and a click shows an earlier violation', async () => {
  assert.equal(await page.locator('.result').textContent(), 'Violated')
  assert.match(await page.locator('.finding.selected').textContent(), /^durability/)
  const lines = (await events()).join('\n')
  const story = [/n\d+sends append_response/, /n\d+loses power/, /n\d+has read its log/]
  assert.ok(story.every((part) => part.test(lines)), lines)
  await page.locator('.finding b', { hasText: 'raft_rules' }).click()
  await settled()
  assert.match((await events()).join('\n'), /n\d+writes batch.*\n.*n\d+sends vote/)
  assert.deepEqual(problems, [])
})

test('keys move through time, and the address leads back to the moment', async () => {
  const first = await moment()
  await page.keyboard.press('ArrowLeft')
  const earlier = await moment()
  assert.notEqual(earlier, first)
  await settled()
  const copy = await bench.browser.newPage()
  await copy.goto(page.url())
  await copy.locator('.result').waitFor()
  assert.equal(await copy.locator('main .bar').first().textContent(), earlier)
  await copy.close()
  await page.keyboard.press('ArrowRight')
  assert.equal(await moment(), first)
  assert.deepEqual(problems, [])
})

test('a call is followed by a click on its name', async () => {
  await page.getByRole('button', { name: 'Events' }).click()
  await page.getByLabel('find').fill('returns: done')
  await page.locator('.events .link').first().click()
  const name = await page.getByLabel('find').inputValue()
  assert.match(name, /^c\d+#\d+$/)
  await page.waitForFunction((name) => new URLSearchParams(location.hash.slice(1)).get('find') === name, name)
  const lines = await events()
  assert.ok(lines.some((line) => line.includes(`${name} calls`)) && lines.some((line) => line.includes('applies entry')), lines.join('\n'))
  assert.deepEqual(problems, [])
})

test('the timeline is drawn, and a click in it chooses a moment', async () => {
  const canvas = page.locator('.timeline canvas')
  await page.waitForFunction((element) => {
    const { data } = element.getContext('2d').getImageData(0, 0, element.width, element.height)
    return new Set(new Uint32Array(data.buffer)).size > 10
  }, await canvas.elementHandle())
  const before = await moment()
  await canvas.click({ position: { x: 400, y: 60 } })
  assert.notEqual(await moment(), before)
  await page.emulateMedia({ colorScheme: 'dark' })
  assert.equal(await page.evaluate(() => getComputedStyle(document.body).backgroundColor), 'rgb(22, 24, 28)')
  assert.deepEqual(problems, [])
})

test('in a small window the cause comes first, and nothing is cut off above the lists', async () => {
  await page.setViewportSize({ width: 1000, height: 700 })
  await page.goto(bench.run(PANIC))
  const cause = page.locator('.finding').first()
  assert.match(await cause.textContent(), /^panic/)
  assert.equal(await cause.locator('details pre').isVisible(), false, 'the backtrace is folded')
  await cause.locator('summary').click()
  assert.match(await cause.locator('details pre').textContent(), /at node\/src\/driver\/mod\.rs/)
  const overflows = await page.locator('header, .bar').evaluateAll((bars) =>
    bars.filter((bar) => bar.scrollHeight > bar.clientHeight || bar.scrollWidth > bar.clientWidth).map((bar) => bar.textContent))
  assert.deepEqual(overflows, [])
  assert.deepEqual(problems, [])
})

test('a run without programs has the legend of the cluster and nothing to unfold', async () => {
  assert.match(await page.locator('.legend').textContent(), /^leaderfollowerfault/)
  assert.equal(await page.locator('[aria-expanded], header h1').count(), 0)
  assert.match(await moment(), /^The cluster at/)
})
