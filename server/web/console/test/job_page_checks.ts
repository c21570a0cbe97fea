// Checks the diagnosis, the links, the git commit and the axes on a job's page.
import type { Page } from 'playwright-core';

import type { JobView } from '../src/types';
import { ask, check, portray } from './browser';
import { checkEqual, shell } from './run_fixtures';

export async function checkDivergedJob(page: Page, home: string, id: string): Promise<void> {
  const problem = 'diverged: loss has been NaN since step 12';
  await page.goto(home);
  const row = page.locator('tr.bad', { hasText: id });
  await row.getByText(problem).waitFor();
  await row.getByText('loss NaN').waitFor();
  checkEqual(`the state of ${id} in the list`, await row.locator('.state.bad').innerText(), 'diverged');
  await page.goto(`${home}jobs/${id}`);
  await page.locator('.lead', { hasText: problem }).waitFor();
  await page.getByText((await ask<{ remedy: string }>(page, `/api/v1/jobs/${id}:explain`)).remedy).waitFor();
  await page.locator('figcaption', { hasText: 'Loss NaN' }).waitFor();
  checkEqual(`the healthy states on the page of ${id}`, await page.locator('.state.good').allInnerTexts(), []);

  await page.getByRole('link', { name: 'MLflow' }).waitFor();
  const links = await page.locator('.trackers a').evaluateAll((all) => all.map((a) => [a.textContent, a.getAttribute('href'), a.getAttribute('rel')]));
  checkEqual('the links from the log', links.toSorted((a, b) => String(a).localeCompare(String(b))), [
    ['MLflow (mlflow.example:5000)', 'http://mlflow.example:5000/#/experiments/1/runs/ab12', 'noopener noreferrer'],
    ['TensorBoard (localhost:6006)', 'http://localhost:6006/', 'noopener noreferrer'],
    ['W&B (wandb.example)', 'https://wandb.example/team/demo/runs/x1', 'noopener noreferrer'],
  ]);
  await portray(page, 'job-diverged');
}

/** Submits a failing job from a git repository that the node shares. */
export async function checkFailedJob(page: Page, home: string): Promise<void> {
  const commit = await shell(`git init -q; echo 'echo "ValueError: <b>bad</b> input" >&2; exit 2' > train.sh; git add train.sh
    git -c user.name=test -c user.email=test@example.com commit -qm test; git rev-parse HEAD`);
  const id = (JSON.parse(await shell('llmos run -o json --name fails --retries 0 --cpu 0.05 -- sh train.sh "two words"')) as { job_id: string }).job_id;
  let logRequests = 0;
  page.on('request', (request) => { if (request.url().endsWith(`${id}:explain?logs=true`)) logRequests++; });
  await page.goto(`${home}jobs/${id}`);
  await page.locator('.words .bad-text', { hasText: 'ValueError: <b>bad</b> input' }).waitFor();
  for (let refresh = 0; refresh < 2; refresh++) await page.waitForResponse(`**/api/v1/jobs/${id}`);
  checkEqual('the number of explanations with logs after two refreshes', logRequests, 1);
  const reason = await page.locator('.lead').textContent() ?? '';
  const why = await shell(`llmos why ${id}`);
  check(reason !== '' && why.includes(reason), `llmos why printed ${why}, want the page's reason "${reason}"`);
  checkEqual('the command and the commit', await page.locator('.source dd').allInnerTexts(), ["sh train.sh 'two words'", commit]);
  await portray(page, 'job-source', ['light']);
  const rerunID = (JSON.parse(await shell(`llmos run -o json --again ${id}`)) as { job_id: string }).job_id;
  checkEqual('the labels of a rerun in a shared directory', (await ask<JobView>(page, `/api/v1/jobs/${rerunID}`)).job.spec.labels, {});
}

/** Makes each canvas list the labels of its vertical axis, which are right-aligned, in data-labels. */
function recordAxisLabels(): void {
  const prototype = CanvasRenderingContext2D.prototype;
  const { fillText, clearRect } = prototype;
  prototype.clearRect = function (...args): void {
    this.canvas.dataset['labels'] = '';
    clearRect.apply(this, args);
  };
  prototype.fillText = function (...args): void {
    if (this.textAlign === 'right') this.canvas.dataset['labels'] += `${args[0]} `;
    fillText.apply(this, args);
  };
}

/** Shows a job with nearly constant series, and checks the labels of the axes. */
export async function checkAxes(page: Page, home: string, id: string): Promise<void> {
  const cases: [name: string, unit: string, values: number[], title: string, labels: string][] = [
    ['loss', '', [1.00001, 1.00003, 1.00002], 'Loss', '1.00001 1.00002 1.00003'],
    ['gpu', '%', [0, 0, 0], 'GPU utilization', '0% 25% 50% 75% 100%'],
    ['memory', 'bytes', [6_291_456, 6_295_552, 6_299_648], 'Memory', '0B 2Mi 4Mi 6Mi'],
    ['cpu', 'cores', [0, 0, 0], 'CPU', '0 0.025 0.05 0.075 0.1'],
  ];
  const series = cases.map(([name, unit, value]) => ({ name, unit, value, rank: 0, epoch: 1, at_s: [0, 10, 20] }));
  await page.addInitScript(recordAxisLabels);
  await page.route('**/series?*', (route) => route.fulfill({ json: { from_ms: String(Date.now()), series } }));
  await page.goto(`${home}jobs/${id}`);
  for (const [, , , title, want] of cases) {
    const labels = await page.locator('figure', { hasText: title }).locator('canvas[data-labels*=" "]').getAttribute('data-labels');
    checkEqual(`the axis of ${title}`, labels?.trim(), want);
  }
  const usage = await page.locator('.metrics + .resources figcaption bdi').allTextContents();
  checkEqual('the charts below the metrics', usage, ['GPU utilization', 'Memory', 'CPU']);
  await portray(page, 'axes', ['light']);
  await page.unrouteAll();
}
