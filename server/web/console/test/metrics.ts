// Tests the charts of a job's page and of a comparison, against llmos dev.
import { join } from 'node:path';

import type { Locator } from 'playwright-core';

import type { JobView } from '../src/types';
import { ask, check, enter, env, judge, launch, listen, pictures, portray } from './browser';
import { checkEqual, role, shell, submit } from './run_fixtures';

const dayMS = 24 * 60 * 60 * 1000;
const markup = '<b>bold</b>';

const home = new URL('/', env('LINK')).href;
const browser = await launch();
const { page } = await enter(browser, env('LINK'));
listen(page, (url) => url.includes('/jobs/expired-1/')); // that job's logs are deleted

/** Runs a program in awk, and returns the job's ID after the job has finished. */
async function run(name: string, program: string, more: object = {}): Promise<string> {
  const id = await submit(page, { name, roles: [role(['awk', `BEGIN { ${program} }`])], ...more });
  await shell(`llmos wait ${id}`);
  return id;
}

const trainer = (rate: number): string => `for (step = 10; step <= 2000; step += 10) {
  loss = 0.3 + 2 * exp(-step / ${rate}) + rand() / 20
  print "@llmos step=" step, "loss=" loss, "epoch=" step / 1000, "grad_norm=" loss + rand(), "learning_rate=" (2010 - step) / 1e7
  if (step % 250 == 0) print "@llmos eval_loss=" loss + 0.1, "eval_accuracy=" 1 / (1 + loss), "eval_runtime=" 4 + rand()
}
print "@llmos test_accuracy=0.81 constructor=1 memory=7 ${markup}=3"`;

const titles = (): Promise<string[]> => page.locator('.metrics figcaption bdi').allTextContents();
const figure = (title: string): Locator => page.locator('.metrics figure', { has: page.getByText(title, { exact: true }) });
const axisOf = (title: string): Promise<string | null> => figure(title).locator('th').first().textContent();
const positionsOf = (title: string): Promise<string[]> => figure(title).locator('td:first-child').allTextContents();

async function open(id: string): Promise<void> {
  await page.goto(`${home}jobs/${id}`);
  await page.locator('.metrics canvas').first().waitFor();
}

async function checkExpiry(id: string, retentionMS: number, text: string): Promise<void> {
  const { job } = await ask<JobView>(page, `/api/v1/jobs/${id}`);
  const shown = await page.locator('.expiry', { hasText: text }).locator('time').getAttribute('datetime');
  checkEqual(`the expiry of ${id}`, shown, new Date(Number(job.finished_ms) + retentionMS).toISOString());
}

await shell(`echo 'queues: [{name: default}, {name: brief, logs: {keep: 1s}}]' > queues.yaml; llmos queue apply queues.yaml`);
const [fast, slow, many, stepless, expired] = await Promise.all([
  run('fast', trainer(300)),
  run('slow', trainer(900)),
  run('many', 'for (step = 1; step <= 3; step++) for (i = 100; i < 250; i++) print "@llmos step=" step, "layer_" i "=" step'),
  run('stepless', 'for (i = 0; i < 3; i++) print "@llmos reward=" i; for (i = 0; i < 6; i++) print "@llmos step=" i % 3 + 1, "loss=" i'),
  run('expired', trainer(300), { queue: 'brief' }),
]);

// Every metric has a chart by step, and the losses come first.
await open(fast);
checkEqual('the charts', await titles(), ['Loss', 'eval_loss', 'eval_accuracy', 'test_accuracy',
  markup, 'constructor', 'grad_norm', 'learning_rate', 'memory', 'epoch', 'eval_runtime']);
checkEqual('the axis of eval_loss', await axisOf('eval_loss'), 'Step');
checkEqual('the steps of eval_loss', await positionsOf('eval_loss'), ['250', '500', '750', '1,000', '1,250', '1,500', '1,750', '2,000']);
checkEqual('the steps of a metric with one value', await positionsOf('test_accuracy'), ['2,000']);
await checkExpiry(fast, 7 * dayMS, 'expire with the logs');
await figure('eval_runtime').locator('canvas').waitFor();
await portray(page, 'job-metrics');
await page.getByLabel('Horizontal axis').selectOption('time');
await figure('eval_loss').locator('th', { hasText: 'Elapsed time' }).waitFor({ state: 'attached' });

await open(many);
checkEqual('the number of charts', (await titles()).length, 150);
await figure('layer_249').scrollIntoViewIfNeeded();
await figure('layer_249').locator('canvas').waitFor();
await page.getByLabel('Filter metrics').fill('_249');
await figure('layer_100').waitFor({ state: 'detached' });
checkEqual('the filtered charts', await titles(), ['layer_249']);

// Metrics without steps, or with steps that start again, keep all of their values.
await open(stepless);
for (const [title, values] of [['reward', 3], ['Loss', 6]] as const) {
  checkEqual(`the axis of ${title}`, await axisOf(title), 'Elapsed time');
  checkEqual(`the number of values of ${title}`, (await positionsOf(title)).length, values);
}

// A second attempt replaces the steps that it repeats.
const resumed = await run('resumed', `first = ENVIRON["LLMOS_EPOCH"] == 1
for (step = first ? 1 : 3; step <= (first ? 4 : 5); step++) print "@llmos step=" step, "loss=" (first ? 9 : 1)
exit first`, { retries: 1 });
await open(resumed);
checkEqual('the values of two attempts', await figure('Loss').locator('td.number').allTextContents(), ['9', '9', '1', '1', '1']);

// A comparison draws several metrics, and the URL stores the selection.
async function checkCompared(metrics: string[]): Promise<void> {
  await page.waitForFunction((n) => document.querySelectorAll('.run-chart[aria-busy=false] .run-line').length === n, 2 * metrics.length);
  checkEqual('the compared metrics', await page.locator('.run-chart figcaption').allTextContents(), metrics);
}
await page.goto(`${home}compare?jobs=${fast},${slow}`);
await checkCompared(['eval_loss', 'loss', 'eval_accuracy', 'test_accuracy']);
await checkExpiry((await page.locator('.expiry').innerText()).includes(fast) ? fast : slow, 7 * dayMS, 'expire with the logs');
const charts = page.getByRole('group', { name: 'Charts' });
await charts.getByLabel('test_accuracy').uncheck();
for (const name of ['learning_rate', 'grad_norm', markup]) await charts.getByLabel(name).check();
await page.reload();
await checkCompared(['eval_loss', 'loss', 'eval_accuracy', markup, 'grad_norm', 'learning_rate']);
await page.getByRole('img', { name: 'learning_rate by step' }).hover();
const values = await page.locator('.run-legend .number').allTextContents();
const rates = values.filter((v) => Number(v) > 0 && Number(v) < 0.001);
check(rates.length === 2, `the legend shows ${values.join()}, want two learning rates`);
await portray(page, 'compare-metrics');

// Agents delete expired logs only once a minute, so the test supplies the server's later response.
const error = { kind: 'ERROR_KIND_NOT_FOUND', message: 'node dev no longer stores the log', hint: '', field: '', line: 0 };
await page.route(`**/jobs/${expired}/series?*`, (route) => route.fulfill({ status: 404, json: { error } }));
await page.goto(`${home}jobs/${expired}`);
await checkExpiry(expired, 1000, 'expired with the logs');
checkEqual('the recorded values of epoch', await page.locator('.recorded tr', { hasText: 'epoch' }).locator('td').allTextContents(),
  ['epoch', '2', '0.01', '2']);
await portray(page, 'job-expired', ['light']);
await page.goto(`${home}compare?jobs=${fast},${expired}`);
await page.locator('.run-legend li', { hasText: expired }).getByText('expired', { exact: true }).waitFor();
await checkExpiry(expired, 1000, 'expired with the logs');
await page.screenshot({ path: join(pictures, 'compare-expired.png') });

await browser.close();
judge();
