// Opens the page of a failing run in Chromium, from disk, and looks for the cause as a developer would.
import assert from 'node:assert/strict'
import { after, before, beforeEach, test } from 'node:test'
import { Bench, settled as pageSettled } from './bench.mjs'

const LOSS = ['scenarios/crash/rolling-power-loss.toml', '--seed', '1', '--inject-bug', 'early-durable']
const PANIC = ['scenarios/mixed/calm.toml', '--inject-bug', 'panic']

const bench = new Bench()
const { problems } = bench
let address
let page

before(async () => {
  await bench.start()
  address = bench.run(LOSS)
})

after(() => bench.stop())

beforeEach(async () => {
  page = await bench.open(address, { width: 1440, height: 900 })
})

const settled = () => pageSettled(page)
const moment = () => page.locator('main .bar').first().textContent()
const events = () => page.locator('.events li').allTextContents()

test('it opens with the earliest violation, and a click on another one shows the confirmation, the crash and the loss', async () => {
  assert.equal(await page.locator('.result').textContent(), 'Violated')
  assert.match(await page.locator('.finding.selected').textContent(), /^raft_rules/)
  assert.match((await events()).join('\n'), /n\d+writes batch.*\n.*n\d+sends vote/)
  await page.locator('.finding', { hasText: 'durability' }).click()
  await settled()
  const lines = (await events()).join('\n')
  const story = [/n\d+sends append_response/, /n\d+loses power/, /n\d+has read its log/]
  assert.ok(story.every((part) => part.test(lines)), lines)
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

test('a run without programs has no legend and nothing to unfold', async () => {
  assert.equal(await page.locator('.legend, header h1').count(), 0)
  assert.match(await moment(), /^The cluster at/)
})
