// Checks the Overview page, with the records of a real cluster and with generated records.
import { execFileSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';

import type { Locator, Page } from 'playwright-core';

import type { UsageDay } from '../src/types';
import { accessible, check, env, listen, pictures } from './browser';
import { checkEqual } from './run_fixtures';

const dayMS = 86_400_000;
const milliMSPerHour = 3.6e9;

const llmos = (...args: string[]): string => execFileSync(env('LLMOS'), args, { encoding: 'utf8', stdio: 'pipe' });
const column = (page: Page, group: string, index: number): Locator => page.getByRole('region', { name: `Usage by ${group}` }).locator(`tbody td:nth-child(${index})`);
const totals = (page: Page): Promise<string[]> => page.locator('.totals b').allInnerTexts();

/** Shows the Overview page with a query, without a page load. */
async function show(page: Page, query: string): Promise<void> {
  await page.evaluate((url) => { history.pushState(null, '', url); dispatchEvent(new PopStateEvent('popstate')); }, `/overview?${query}`);
}

async function exportCSV(page: Page): Promise<string> {
  const [download] = await Promise.all([page.waitForEvent('download'), page.getByRole('button', { name: 'Export CSV' }).click()]);
  return readFileSync(await download.path(), 'utf8');
}

async function screenshot(page: Page, name: string, width: number): Promise<void> {
  await page.setViewportSize({ width, height: 900 });
  // The charts follow the new width when their grid lines reach the right margin.
  await page.waitForFunction(() => [...document.querySelectorAll('.day-chart svg')].every((svg) => Math.abs(svg.clientWidth - 18 - Number(svg.querySelector('line')?.getAttribute('x2'))) <= 1));
  check(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${name} is wider than a window of ${width}`);
  await page.screenshot({ path: join(pictures, `${name}-${width}.png`), fullPage: true });
}

/** Checks that a member of one queue sees only that queue's usage. */
export async function checkOnlyQueue(page: Page, queue: string): Promise<void> {
  await page.getByRole('link', { name: 'Overview' }).click();
  await page.locator('.totals').waitFor();
  checkEqual('the queues that a member sees', await column(page, 'queue', 1).allInnerTexts(), [queue]);
}

/** Stops the job of each queue so that the records stop changing, and compares the page with the CLI. The Queues page must be open. */
export async function checkExportMatchesCLI(page: Page, queues: string[]): Promise<void> {
  listen(page, (url) => url.includes('/usage?'));
  llmos('stop', ...queues.map((queue) => `train-${queue}-1`));
  await page.waitForFunction(() => [...document.querySelectorAll('[data-label=allocated]')].every((cell) => cell.textContent === '0'));
  await page.goto(new URL('/overview?range=7d', page.url()).href);
  await page.locator('.totals').waitFor();
  const rows = page.getByLabel('Rows of the export');
  for (const by of ['day,queue,user', '']) {
    await rows.selectOption(by);
    const command = await page.locator('.byhand code', { hasText: `--by ${by || 'queue,user'} ` }).innerText();
    checkEqual(`the export for ${command}`, await exportCSV(page), llmos(...command.split(' ').slice(1)));
  }
  const [header, ...lines] = llmos('queue', 'usage', '-o', 'csv').trim().split('\n');
  checkEqual('the number of CSV rows', lines.length, queues.length);
  await page.locator('.totals').getByText(`${queues.length} jobs started`).waitFor();

  await column(page, 'queue', 1).getByRole('link', { name: 'vision' }).click();
  await page.locator('.totals').getByText('1 job started', { exact: true }).waitFor();
  checkEqual('the query after selecting a queue', new URL(page.url()).search, '?range=7d&queue=vision');
  checkEqual('the export of one queue', await exportCSV(page), `${header}\n${lines.find((line) => line.startsWith('vision,'))}\n`);
  await page.getByLabel('Start date').fill('2020-01-01');
  await page.getByLabel('End date').fill('2020-01-31');
  await page.getByText('No usage was recorded for vision in this date range.').waitFor();
  checkEqual('the export of an empty range', await exportCSV(page), `${header}\n`);
}

/** Returns a record with GPU times in hours. */
function record(day: number, queue: string, user: string, allocated: number, measured: number, used: number, waits = 0, waitMinutes = 0): UsageDay {
  const [allocated_milli_ms, measured_milli_ms, used_milli_ms] = [allocated, measured, used].map((hours) => String(Math.round(hours * milliMSPerHour))) as [string, string, string];
  return { day: String(day), queue, user, gpu_milli_ms: allocated_milli_ms, gpu_models: [{ allocated_milli_ms, measured_milli_ms, used_milli_ms }],
    jobs: String(waits), waits: String(waits), wait_ms: String(Math.round(waits * waitMinutes * 60_000)) };
}

function exampleDay(day: number): UsageDay[] {
  const teams: [queue: string, user: string, gpus: number, utilization: number][] = [
    ['language', 'pretraining', 48, 0.91], ['language', 'evals', 8, 0.62], ['vision', 'team-a', 22, 0.76], ['vision', 'team-b', 12, 0.44], ['speech', 'ci', 5, 0.58], ['scratch', 'notebooks', 14, 0.12]];
  const isWeekend = [0, 6].includes(new Date(day * dayMS).getUTCDay());
  return teams.map(([queue, user, gpus, utilization], i) => {
    const noise = Math.abs(Math.sin(day * 12.9 + i * 78.2) * 437.5) % 1;
    const hours = 24 * gpus * (isWeekend && i > 0 ? 0.4 : 1) * (0.75 + 0.25 * noise);
    return record(day, queue, user, hours, 0.96 * hours, 0.96 * hours * utilization * (0.85 + 0.2 * noise), 2 + 3 * i, (isWeekend ? 3 : 25) * (0.3 + noise));
  });
}

async function checkUnknownAndEscaping(page: Page, serve: (records: (day: number) => UsageDay[]) => void): Promise<void> {
  const first = Date.parse('2024-03-01') / dayMS;
  const days = [
    [record(first, 'a', '=SUM(1,"2")', 10, 8, 2, 2, 3), record(first, 'a/b', '<b>x</b>', 1 / 128, 0, 0)],
    [record(first + 1, 'ab', '-1', 6, 0, 0)],
    [record(first + 2, '', '@ci', 4, 4, 0, 1, 9)]];
  serve((day) => days[day - first] ?? []);
  await show(page, 'from=2024-03-01&to=2024-03-03');
  await page.getByText('3 jobs started', { exact: true }).waitFor();
  checkEqual('the totals', await totals(page), ['20.0', '2.0', '10.0', '17%', '5 min']);
  checkEqual('the users by idle hours', await column(page, 'user', 1).allInnerTexts(), ['=SUM(1,"2")', '@ci', '-1', '<b>x</b>']);
  checkEqual('the utilization by user', await column(page, 'user', 7).allInnerTexts(), ['25%', '0%', 'unknown', 'unknown']);
  const chart = page.getByRole('img', { name: 'Utilization by day' });
  checkEqual('the points and unknown days of the chart', [await chart.locator('circle').count(), await chart.locator('.unknown rect').count()], [2, 1]);
  await chart.hover();
  await page.getByText('Mar 2: utilization unknown').waitFor();
  await page.getByRole('region', { name: 'Usage by user' }).getByRole('button', { name: 'Idle' }).click();
  await page.locator('[aria-label="Usage by user"] [aria-sort=ascending]').waitFor();
  checkEqual('the idle hours in ascending order', await column(page, 'user', 5).allInnerTexts(), ['4.0', '6.0', 'unknown', 'unknown']);
  await page.getByLabel('Queue', { exact: true }).selectOption('a');
  await page.getByText('2 jobs started', { exact: true }).waitFor();
  checkEqual('the queues below a', await column(page, 'queue', 1).allInnerTexts(), ['a', 'a/b']);

  await show(page, 'from=2024-03-02&to=2024-03-02');
  await page.getByText('0 jobs started', { exact: true }).waitFor();
  checkEqual('the totals of one unmeasured day', await totals(page), ['6.0', 'unknown', 'unknown', 'unknown', '–']);
}

async function checkInvalidRanges(page: Page): Promise<void> {
  for (const [query, message] of [
    ['from=2024-03-02&to=2024-03-01', 'The start date is after the end date.'],
    ['from=2024-02-30&to=2024-03-01', 'The start date is missing or invalid.'],
    ['from=2024-03-01', 'The end date is missing or invalid.'],
    ['from=9000-01-01&to=9000-01-02', 'The start date is in the future.'],
    ['from=2023-01-01&to=2024-02-05', 'The date range is longer than 400 days.'],
  ] as const) {
    await show(page, query);
    await page.getByRole('alert').getByText(message, { exact: true }).waitFor();
  }
}

/** Replaces the responses to usage requests, because a test cluster has only one day of records. */
export async function checkGeneratedUsage(page: Page): Promise<void> {
  let recordsOf = exampleDay;
  await page.route('**/api/v1/usage?*', (route) => {
    const query = new URL(route.request().url()).searchParams;
    const [from, to] = [Number(query.get('from_day')), Number(query.get('to_day'))];
    return route.fulfill({ json: { days: Array.from({ length: to - from + 1 }, (_, i) => recordsOf(from + i)).flat() } });
  });
  await show(page, '');
  await page.getByText('notebooks').waitFor();
  await screenshot(page, 'overview', 1440);
  await accessible(page, 'overview');
  await page.getByLabel('Date range').selectOption('last-month');
  await page.getByText('Days are in UTC.', { exact: true }).waitFor();
  const [from, to] = [await page.getByLabel('Start date').inputValue(), await page.getByLabel('End date').inputValue()];
  check(from === `${to.slice(0, 8)}01` && new Date(Date.parse(to) + dayMS).getUTCDate() === 1, `last month is ${from} to ${to}, want one whole month`);

  await checkUnknownAndEscaping(page, (records) => { recordsOf = records; });
  await checkInvalidRanges(page);

  recordsOf = (day) => [...exampleDay(day), record(day, `research/${'long'.repeat(15)}`, `team-${day % 394}-${'long'.repeat(15)}`, 30, 30, 3)];
  await show(page, 'from=2023-01-01&to=2024-02-04');
  await page.getByRole('button', { name: 'Next users' }).click();
  await page.locator('section', { hasText: 'GPU hours by user' }).getByText('Page 2 of 20').waitFor();
  checkEqual('the number of rendered users', await column(page, 'user', 1).count(), 20);
  await screenshot(page, 'overview-400-days', 800);

  await page.route('**/api/v1/usage?*', (route) => route.fulfill({ status: 429, json: { error: { message: 'the usage report would have more than 100000 rows', hint: '', field: '', line: 0 } } }));
  await show(page, 'from=2022-01-01&to=2022-12-31');
  await page.getByRole('alert').getByText('the usage report would have more than 100000 rows').waitFor();
}
