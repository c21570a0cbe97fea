// Checks the comparison of runs, on the finished sweep of run_fixtures.ts.
import { join } from 'node:path';

import type { Page, Request } from 'playwright-core';

import { check, pictures, portray } from './browser';
import { bestIndex, checkEqual, crashedIndex, divergedIndex, explodedIndex } from './run_fixtures';

/** Waits until the first chart has loaded exactly n curves. */
const waitForCurves = (page: Page, n: number): Promise<unknown> =>
  page.waitForFunction((want) => document.querySelectorAll('.run-chart:first-child[aria-busy=false] .run-line').length === want, n);

const yTicks = async (page: Page): Promise<number[]> =>
  (await page.locator('.run-chart:first-child .tick.y text').allTextContents()).map((label) => Number(label.replaceAll(',', '')));

const runIDs = (page: Page): Promise<string[]> => page.locator('table.runs td.run a').allInnerTexts();

export async function checkSweepPage(page: Page, home: string, id: string): Promise<void> {
  const running = new Set<Request>();
  let mostRunning = 0;
  page.on('request', (request) => { if (request.url().includes('/series?names=')) mostRunning = Math.max(mostRunning, running.add(request).size); });
  page.on('response', (response) => running.delete(response.request()));
  await page.goto(`${home}jobs/${id}`);
  await waitForCurves(page, 12);
  check(mostRunning <= 3, `the page requested ${mostRunning} curves at once, want at most 3`);
  checkEqual('the best run', await page.locator('.best-run a').innerText(), `${id}_${bestIndex}`);
  for (const [index, mark] of [[divergedIndex, 'diverged'], [crashedIndex, 'failed']]) {
    const run = `${id}_${index}`;
    const name = page.getByText(run, { exact: true });
    const endMark = page.locator(`.run-chart:first-child [data-run="${run}"] .end-mark`);
    checkEqual(`the mark on the curve of ${run}`, await endMark.textContent(), mark);
    checkEqual(`the mark of ${run} in the legend`, (await page.locator('.run-legend li', { has: name }).locator('.bad-text').innerText()).trim(), mark);
    checkEqual(`the state of ${run} in the table`, await page.locator('table.runs tr', { has: name }).locator('.state').innerText(), mark);
  }
  await page.locator('table.runs').getByRole('cell', { name: 'NaN', exact: true }).waitFor();
  await page.locator('.cause code', { hasText: 'RuntimeError: CUDA out of memory' }).waitFor();
  const top = Math.max(...await yTicks(page));
  check(top >= 2 && top < 10, `the highest tick with exploding runs is ${top}, want 2 to 10`);
  await page.locator('.run-legend li', { hasText: `${id}_${explodedIndex}` }).getByText('exceeds the axis').waitFor();
  await page.locator('section', { has: page.locator('.run-charts') }).screenshot({ path: join(pictures, 'comparison.png') }); // for the manual
  await portray(page, 'sweep');
}

/** Expects the sweep's page. It changes every setting, and opens the resulting URL again. */
export async function checkComparisonControls(page: Page, id: string): Promise<void> {
  await page.getByLabel('Logarithmic axis').check();
  await page.getByLabel('Include outliers').check();
  await page.locator('.tick.y text', { hasText: '10,000' }).waitFor();
  await portray(page, 'sweep-log', ['light']);
  await page.getByRole('button', { name: 'lr', exact: true }).click();
  await page.locator('th[aria-sort=ascending]', { hasText: 'lr' }).waitFor();
  const byRate = Array.from({ length: 12 }, (_, i) => `${id}_${i}`);
  checkEqual('the runs sorted by lr', await runIDs(page), byRate);
  await page.getByRole('button', { name: 'lr', exact: true }).click();
  await page.getByLabel(`Draw ${id}_0`, { exact: true }).uncheck();
  await page.getByLabel('Metric', { exact: true }).selectOption('accuracy');
  await page.reload();
  await page.getByRole('img', { name: 'accuracy by step' }).waitFor();
  await waitForCurves(page, 11);
  checkEqual('the runs sorted by descending lr after a reload', await runIDs(page), byRate.toReversed());
  checkEqual('the goal for accuracy', await page.getByLabel('Goal').inputValue(), 'max');
  checkEqual('"Logarithmic axis" after a reload', await page.getByLabel('Logarithmic axis').isChecked(), true);
}

export async function checkSelectedJobs(page: Page, home: string, sweepID: string, jobID: string): Promise<void> {
  await page.goto(home);
  for (const id of [sweepID, jobID]) await page.getByLabel(`Select ${id}`, { exact: true }).check();
  await portray(page, 'jobs-selected', ['light']);
  await page.getByRole('link', { name: 'Compare 2 jobs' }).click();
  checkEqual('the URL of the comparison', page.url(), `${home}compare?jobs=${sweepID},${jobID}`);
  await page.reload();
  await waitForCurves(page, 13);
  await portray(page, 'compare', ['light']);
  await page.goto(`${home}compare?jobs=nobody-1`);
  await page.getByRole('alert').waitFor();
}
