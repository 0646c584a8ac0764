// Opens the pages of runs with a user's programs. These are a few lines of Perl, so that no compiler is needed.
import assert from 'node:assert/strict'
import { after, afterEach, before, describe, test } from 'node:test'
import { Bench, settled } from './bench.mjs'

const MARKUP = '<img src=x onerror=alert(1)></script><b id=injected>'
const SMALL = { width: 1000, height: 700 }

const program = (name, script, more = '') => `
[[programs]]
name = "${name}"
command = ["/usr/bin/perl", "-e", '''$| = 1; ${script}''']
${more}
`

const fault = (kind, on, at, duration) => `
[[faults]]
kind = "${kind}"
on = "${on}"
at_ms = [${at}]
duration_ms = ${duration}
`

/** Asks n1 for its health, and waits on the open connection until n1 is killed. */
const ASK = String.raw`use Socket; socket(S, AF_INET, SOCK_STREAM, 0); connect(S, sockaddr_in(2379, inet_aton("n1"))) or die;
  syswrite(S, "GET /health HTTP/1.1\r\nHost: n1\r\n\r\n"); sleep 4; syswrite(S, "GET /health HTTP/1.1\r\nHost: n1\r\n\r\n");
  1 while sysread(S, $_, 999); sleep 100`

const TWO_HOLDERS = [
  'claim = "One holder at a time."',
  program('first', String.raw`print "\@detcd enter job\n"; sleep 2; print "${MARKUP}\n"; sleep 100`),
  program('second', String.raw`sleep 8; print "\@detcd enter job\n"; sleep 100`),
  program('caller', ASK),
  fault('pause', 'first', 6_000, 3_000),
  fault('power_loss', 'n1', 5_000, 3_000),
].join('\n')

const STALE = [
  'claim = "The test passes."',
  program('old', String.raw`print "\@detcd write report 5\n"; sleep 4; print "\@detcd write report 5\n"; sleep 100`),
  program('new', String.raw`sleep 2; print "\@detcd write report 8\n"; sleep 100`),
].join('\n')

const EXIT = [
  'claim = "Nobody ends."',
  program('idle', 'sleep 100', 'count = 14'),
  program('quitter', String.raw`sleep 1; print "${MARKUP}\n"; exit 3`),
].join('\n')

const CALM = [
  'claim = "It runs."',
  'run_ms = 8_000',
  'expect.acknowledged_min = 0',
  program('one', String.raw`print "\@detcd enter job\n"; sleep 100`),
].join('\n')

const mark = (fields) => `print '@detcd ${JSON.stringify(fields)}', "\\n";`

const LOST = [
  'claim = "Nothing is lost."',
  'cluster.nodes = 0',
  program('writer', `${mark({ call: 1, op: 'add', value: 5 })} ${mark({ return: 1, outcome: 'ok' })} sleep 100`),
  program('reader', `sleep 2; ${mark({ call: 1, op: 'read' })} ${mark({ return: 1, outcome: 'ok', value: [] })} sleep 100`),
].join('\n')

const transaction = (steps) =>
  `${mark({ call: 1, op: 'txn', value: steps })} sleep 2; ${mark({ return: 1, outcome: 'ok', value: steps })} sleep 100`

const SKEW = [
  'claim = "Transactions are strictly serializable."',
  'cluster.nodes = 0',
  program('left', transaction([['r', 'x', []], ['append', 'y', '<b id=injected>']])),
  program('right', transaction([['r', 'y', []], ['append', 'x', 2]])),
].join('\n')

const hasGuests = process.platform === 'linux' && process.arch === 'x64'

describe('a run with programs', { skip: !hasGuests && 'programs run only on Linux on x86-64' }, () => {
  const bench = new Bench()
  let twoHolders
  let page

  before(async () => {
    await bench.start()
    twoHolders = bench.run([bench.scenario(TWO_HOLDERS)])
  })
  after(() => bench.stop())
  afterEach(() => assert.deepEqual(bench.problems, []))

  const open = async (address) => { page = await bench.open(address, SMALL) }
  const text = (selector) => page.locator(selector).first().textContent()
  const subjects = () => page.locator('.events li b').allTextContents()
  const inAddress = (name) => new URLSearchParams(new URL(page.url()).hash.slice(1)).get(name)

  /** Moves the mouse over the part of the timeline that is in sight. Each tooltip comes with the first place that has it. */
  const tooltips = () => page.locator('.timeline canvas').evaluate(async (canvas) => {
    const { left, right, top, bottom } = canvas.parentElement.getBoundingClientRect()
    const found = new Map()
    for (let y = Math.ceil(top); y < bottom; y += 5) {
      for (let x = left; x < right; x += 7) {
        canvas.dispatchEvent(new PointerEvent('pointermove', { clientX: x, clientY: y }))
        await new Promise((resolve) => queueMicrotask(resolve))
        const words = document.querySelector('.tooltip')?.textContent
        if (words && !found.has(words)) found.set(words, { words, x, y })
      }
    }
    return [...found.values()]
  })
  const find = (tips, pattern) => {
    const tip = tips.find(({ words }) => pattern.test(words))
    assert.ok(tip, `${pattern} is not among:\n${tips.map(({ words }) => words).join('\n')}`)
    return tip
  }
  /** Whether the timeline has the colour of this CSS variable at a place of the window. */
  const hasColor = (x, y, name) => page.locator('.timeline canvas').evaluate((canvas, [x, y, name]) => {
    const context = canvas.getContext('2d')
    const pixel = context.getImageData(x, y - canvas.getBoundingClientRect().top, 1, 1).data.slice(0, 3)
    context.fillStyle = getComputedStyle(canvas).getPropertyValue(name)
    return context.fillStyle === `#${[...pixel].map((part) => part.toString(16).padStart(2, '0')).join('')}`
  }, [x, y, name])

  test('the title says what went wrong, and the story fills the timeline', async () => {
    await open(twoHolders)
    assert.match(await text('header'), /^Violatedjob: second enters while first is inside/)
    assert.match(await page.title(), /^job: second enters/)
    assert.match(await text('.finding'), /Claim: One holder at a time/)
    assert.match(await text('.events li.selected.violation'), /second.*fails the run/)
    const from = Number(inAddress('from'))
    const to = Number(inAddress('to'))
    assert.ok(from > 1.5 && from < 2.5 && to > 10.5 && to < 13, `${from} to ${to}`)
    const overflows = await page.locator('header, .bar, .legend, .timeline').evaluateAll((bars) =>
      bars.filter((bar) => bar.scrollHeight > bar.clientHeight || bar.scrollWidth > bar.clientWidth).map((bar) => bar.className))
    assert.deepEqual(overflows, [])
  })

  test('the printed calls that contradict each other are marked, and there is no lane for members', async () => {
    await open(bench.run([bench.scenario(LOST)]))
    assert.match(await text('header'), /^Violatedreader #2 calls read: expected every acknowledged element, including 5/)
    assert.equal(await text('.legend .suspects'), '#1 and #2 contradict each other')
    const tips = await tooltips()
    const { x, y } = find(tips, /writer #1 calls add 5/)
    const marked = await Promise.all([-6, -3, 0, 3, 6].map((dx) => hasColor(x + dx, y + 2, '--violated')))
    assert.ok(marked.includes(true))
    assert.ok(!tips.some(({ words }) => words === 'members'))
    assert.equal(await page.getByText('Unfold the members').count(), 0)
  })

  test('a cycle of transactions is drawn and explained', async () => {
    await open(bench.run([bench.scenario(SKEW)]))
    assert.match(await text('header'), /write skew.*expected strict-serializable/)
    assert.equal(await page.locator('svg.cycle rect').count(), 2)
    assert.match(await text('.anomaly'), /G2-item.*But T2 comes before T1/)
    assert.equal(await page.locator('#injected').count(), 0)
  })

  test('the lanes tell in words what each program did and what struck it', async () => {
    await open(twoHolders)
    const tips = await tooltips()
    const patterns = [
      /^second$/,
      /first starts/,
      /pause\/1 on first begins\n.* ends/,
      /caller call 1 to n1: .*health.*\n.*call 1 is told/,
      /caller call 2 .*connection/,
      /caller loses its connection to n1/,
      /second fails the run/,
      /^n\d leads in term/,
      /power_loss\/1 on n1/,
    ]
    patterns.forEach((pattern) => find(tips, pattern))
    assert.ok(find(tips, /^second$/).y < find(tips, /^members$/).y)
  })

  test('two holders at once are two bands above each other, and the second is red', async () => {
    await open(twoHolders)
    const tips = await tooltips()
    assert.ok(await hasColor(SMALL.width - 5, find(tips, /^holds job\n.*first enters/).y + 2, '--hold'))
    assert.ok(await hasColor(SMALL.width - 5, find(tips, /^also holds job\n.*second enters/).y + 2, '--violated'))
    assert.match(await text('.state .wrong'), /^also holds job/)
  })

  test('a stale write is marked, and a claim that tells nothing is left out', async () => {
    await open(bench.run([bench.scenario(STALE)]))
    const tips = await tooltips()
    find(tips, /^report: token 5\n.*old writes.*\n.*new writes/)
    assert.ok(await hasColor(SMALL.width - 5, find(tips, /^report: token 8/).y + 2, '--hold'))
    assert.ok(await hasColor(SMALL.width - 5, find(tips, /^report: stale token 5/).y + 2, '--violated'))
    assert.doesNotMatch(await text('#app'), /The test passes/)
  })

  test('a click on a printed line shows it in the list, as text', async () => {
    await open(twoHolders)
    const { x, y } = find(await tooltips(), /first prints: <img/)
    await page.mouse.click(x, y)
    await settled(page)
    assert.ok((await text('.events li.selected')).endsWith(`prints: ${MARKUP}`))
    assert.ok((await text('.state')).includes(MARKUP))
    assert.equal(await page.locator('img, #injected').count(), 0)
  })

  test('a click on the number of a call finds its request and its answer', async () => {
    await open(`${twoHolders}#find=health`)
    await page.locator('.events .link').first().click()
    assert.equal(await page.getByLabel('find').inputValue(), 'caller: call 1')
    assert.deepEqual(await subjects(), ['caller', 'caller'])
  })

  test('the members are folded until a click, which the address keeps', async () => {
    await open(twoHolders)
    await page.getByRole('button', { name: 'Events' }).click()
    assert.deepEqual(new Set(await subjects()), new Set(['first', 'second', 'caller', 'fault']))
    assert.doesNotMatch(await text('.state'), /n2/)
    await page.getByRole('button', { name: 'Unfold the members' }).click()
    await page.waitForURL(/members=shown/)
    await open(page.url())
    assert.match(await text('.state'), /n2/)
    find(await tooltips(), /^n2: (leader|follower) in term/)
    await page.getByRole('button', { name: 'Events' }).click()
    await page.getByLabel('find').fill('n2: applies')
    assert.ok((await subjects()).includes('n2'))
    await page.getByRole('button', { name: 'Fold the members' }).click()
    assert.deepEqual(await subjects(), [])
  })

  test('a program that ends shows its last output, and its lane is in sight among many', async () => {
    await open(bench.run([bench.scenario(EXIT)]))
    assert.match(await text('header h1'), /quitter/)
    assert.ok(await page.locator('.finding pre').isVisible())
    assert.ok((await text('.finding pre')).includes(MARKUP))
    assert.equal(await page.locator('img, #injected').count(), 0)
    find(await tooltips(), /quitter fails the run/)
  })

  test('a run that holds shows its claim and the lanes', async () => {
    await open(bench.run([bench.scenario(CALM), '--save'], 0))
    assert.match(await text('header'), /^HoldsClaim: It runs/)
    find(await tooltips(), /^holds job/)
  })

  test('nothing is folded if a member is to blame', async () => {
    await open(bench.run([bench.scenario(CALM), '--inject-bug', 'panic']))
    assert.equal(await text('.result'), 'Violated')
    assert.equal(await page.getByRole('button', { name: 'the members' }).count(), 0)
    const tips = await tooltips()
    find(tips, /^one$/)
    find(tips, /^n2: /)
  })
})
