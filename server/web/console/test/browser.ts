// A browser that looks at the console, and remembers what was wrong with it.
import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { join } from 'node:path';

import type { AxeResults } from 'axe-core';
import { chromium, type Browser, type BrowserContext, type Page } from 'playwright-core';

const patience = 20_000; // for anything that a page is to show

export const env = (name: string): string => {
  const value = process.env[name];
  if (!value) throw new Error(`${name} is not set; go test ./test/external/console sets it`);
  return value;
};

export const pictures = env('PICTURES');

export type Scheme = 'light' | 'dark';

const axe = readFileSync(createRequire(import.meta.url).resolve('axe-core/axe.min.js'), 'utf8');

/** Errors that a browser has written down, and rules of WCAG that a page broke. */
export const faults: string[] = [];

export function check(ok: boolean, what: string): void {
  if (!ok) faults.push(what);
}

export async function launch(): Promise<Browser> {
  const browser = await chromium.launch({ executablePath: env('CHROMIUM'), args: process.getuid?.() === 0 ? ['--no-sandbox'] : [] });
  // What could not be done is told with what the pages showed then.
  process.on('uncaughtException', (err: Error) => {
    const pages = browser.contexts().flatMap((c) => c.pages());
    void Promise.allSettled(pages.map(async (p, i) => {
      console.error(`${p.url()} shows:\n${await p.locator('body').innerText({ timeout: 1000 })}\n`);
      await p.screenshot({ path: join(pictures, `fault-${i}.png`), timeout: 2000 });
    })).then(() => { console.error(err.message, err.stack); judge(); });
    check(false, 'the run was cut short');
  });
  return browser;
}

/** Asks as the page does; Node knows no llmos.localhost. */
export const ask = <T>(page: Page, path: string): Promise<T> => page.evaluate(async (p) => (await fetch(p)).json(), path) as Promise<T>;

/** Has a browser signed in by a link, and its errors written down. */
export async function enter(browser: Browser, link: string, scheme: Scheme = 'light'): Promise<{ context: BrowserContext; page: Page }> {
  const context = await browser.newContext({ colorScheme: scheme, viewport: { width: 1440, height: 900 }, acceptDownloads: true });
  context.setDefaultTimeout(patience);
  const page = await context.newPage();
  await page.goto(link);
  await page.getByRole('link', { name: 'New job' }).waitFor();
  return { context, page };
}

/** Writes a page's errors down, but for answers that `expected` says are asked for in vain. */
export function listen(page: Page, expected: (url: string) => boolean = () => false): void {
  page.on('pageerror', (e) => faults.push(`${page.url()}: ${e.stack || e.message}`));
  page.on('console', (m) => {
    const url = m.location().url;
    if (m.type() !== 'error' || expected(url)) return;
    faults.push(`${page.url()}: ${m.text()} ${url}`);
  });
}

/** Holds a page to WCAG 2.2 AA. */
export async function accessible(page: Page, name: string): Promise<void> {
  await page.evaluate(axe);
  const found = await page.evaluate(async () => (await (window as unknown as { axe: { run: () => Promise<AxeResults> } }).axe.run()).violations
    .map((v) => `${v.id}: ${v.help}: ${v.nodes.slice(0, 3).map((n) => n.html.slice(0, 200)).join(' | ')}`));
  for (const f of found) faults.push(`${name}: ${f}`);
}

const sizes = [[1440, 900], [390, 844]] as const;

/**
 * Takes pictures of a page in both sizes and schemes, and holds each to what must be so of all. The rules of WCAG are
 * asked once for each scheme, in the one wide and in the other narrow: together that is every colour and every layout.
 */
export async function portray(page: Page, name: string, only: readonly Scheme[] = ['light', 'dark']): Promise<void> {
  for (const scheme of only) {
    await page.emulateMedia({ colorScheme: scheme });
    for (const [width, height] of sizes) {
      await page.setViewportSize({ width, height });
      if ((scheme === 'dark') === (width < 800)) await accessible(page, `${name}, ${scheme}, ${width}`);
      const beyond = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
      check(beyond <= 0, `${name} is ${beyond} pixels wider than a window of ${width}`);
      await page.screenshot({ path: join(pictures, `${name}-${width}-${scheme}.png`), fullPage: true });
    }
  }
  await page.emulateMedia({ colorScheme: 'light' });
  await page.setViewportSize({ width: 1440, height: 900 });
}

/** Ends the run: 1 when anything was wrong. */
export function judge(): never {
  for (const f of new Set(faults)) console.error(f);
  process.exit(faults.length > 0 ? 1 : 0);
}
