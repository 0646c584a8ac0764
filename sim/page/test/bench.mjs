// Runs the simulator, and opens its pages in Chromium, from disk.
import assert from 'node:assert/strict'
import { execFileSync, spawnSync } from 'node:child_process'
import { existsSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { delimiter, join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { chromium } from 'playwright-core'

const ROOT = new URL('../../..', import.meta.url).pathname

/** CHROMIUM, or the first one in PATH. */
function findChromium() {
  const names = ['chromium', 'chromium-browser', 'google-chrome', 'google-chrome-stable']
  const places = process.env.PATH.split(delimiter).flatMap((folder) => names.map((name) => join(folder, name)))
  const found = process.env.CHROMIUM ?? places.find(existsSync)
  assert.ok(found, 'these tests need Chromium: install it, or set CHROMIUM to its path')
  return found
}

export class Bench {
  /** The errors of the open page, and what it asks of the network. */
  problems = []
  browser
  #folder = mkdtempSync(join(tmpdir(), 'page-'))
  #page

  async start() {
    const args = ['--disable-background-networking', '--disable-component-update']
    this.browser = await chromium.launch({ executablePath: findChromium(), args })
  }

  async stop() {
    await this.browser?.close()
    rmSync(this.#folder, { recursive: true, force: true })
  }

  /** The path of a new scenario with this text. */
  scenario(text) {
    const file = join(mkdtempSync(join(this.#folder, 'scenario-')), 'scenario.toml')
    writeFileSync(file, text)
    return file
  }

  /** The address of the page of a run that ends with this code: by default, one that fails. */
  run(options, code = 1) {
    const runs = mkdtempSync(join(this.#folder, 'run-'))
    const run = spawnSync('cargo', ['sim', 'run', ...options, '--runs', runs], { cwd: ROOT, encoding: 'utf8' })
    assert.equal(run.status, code, `the run must end with ${code}: ${run.stdout}${run.stderr}`)
    const [file] = execFileSync('find', [runs, '-name', 'page.html'], { encoding: 'utf8' }).trim().split('\n')
    return pathToFileURL(file).href
  }

  /** Closes the page that was opened before. */
  async open(address, viewport) {
    await this.#page?.close()
    const page = await this.browser.newPage({ viewport })
    const { problems } = this
    this.#page = page
    problems.length = 0
    page.on('pageerror', (error) => problems.push(String(error)))
    page.on('console', (message) => message.type() === 'error' && problems.push(message.text()))
    page.on('request', (request) => request.url().startsWith('file:') || problems.push(`it asks for ${request.url()}`))
    await page.goto(address)
    await page.locator('.result').waitFor()
    await settled(page)
    return page
  }
}

/** The page draws, listens for keys and changes its address some time after it shows a moment. The address comes last. */
export const settled = (page) => page.waitForFunction(() => {
  const event = new URLSearchParams(location.hash.slice(1)).get('event')
  return document.querySelector('main .bar').textContent.endsWith(`after event ${event}`)
})
