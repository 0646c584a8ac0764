// Builds dist/page.html: the whole page in one file, with a place for the data of a run.
import { readFile, writeFile } from 'node:fs/promises'
import { build } from 'esbuild'

const bundle = async (entry, options) => {
  const { outputFiles } = await build({
    entryPoints: [entry], bundle: true, minify: true, write: false, logLevel: 'warning', charset: 'utf8', ...options,
  })
  return outputFiles[0].text.trim()
}
const script = await bundle('src/main.tsx', { format: 'iife', target: 'es2022', jsx: 'automatic', jsxImportSource: 'preact' })
const style = await bundle('src/style.css')
const parts = { '{{style}}': style, '{{script}}': script.replaceAll('</script', '<\\/script') }
const page = (await readFile('src/page.html', 'utf8')).replace(/\{\{(style|script)\}\}/g, (place) => parts[place])
// The simulator contains this file, so cargo builds it again after every write.
const before = await readFile('dist/page.html', 'utf8').catch(() => '')
if (page !== before) await writeFile('dist/page.html', page)
