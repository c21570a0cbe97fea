// Tests the order and the filters of the job list with thousands of jobs, against llmos dev with 8 GPUs.
import type { Page } from 'playwright-core';

import { check, enter, env, judge, launch, listen, portray } from './browser';
import { checkEqual, post, role, shell, submit } from './run_fixtures';

const pageSize = 100;
const batchSize = 250; // below the limit of SubmitJobs and StopJobs
const oddLabel = 'note=<b>a, b=c</b> & "d"';

const home = new URL('/', env('LINK')).href;
const browser = await launch();
const { page } = await enter(browser, env('LINK'));
listen(page);

/** Submits jobs that stay pending, because they need all GPUs. It returns their IDs. */
async function submitPending(name: string, count: number, labelsOf: (i: number) => object = () => ({})): Promise<string[]> {
  const roles = [role(['true'], 8)];
  const jobs = Array.from({ length: count }, (_, i) => ({ spec: { generate_name: name, labels: labelsOf(i), roles } }));
  const ids: string[] = [];
  while (jobs.length > 0) {
    const response = await post<{ jobs: { job: { job_id: string } }[] }>(page, '/jobs:submit', { jobs: jobs.splice(0, batchSize) });
    ids.push(...response.jobs.map((result) => result.job.job_id));
  }
  return ids;
}

async function stop(ids: string[]): Promise<void> {
  for (let i = 0; i < ids.length; i += batchSize) await post(page, '/jobs:stop', { job_ids: ids.slice(i, i + batchSize) });
}

const waitForFirstRow = (p: Page, id: string): Promise<unknown> =>
  p.waitForFunction((want) => document.querySelector('a.row')?.textContent === want, id);

/** Follows the links to the last page, and compares the rows of every page with want. */
async function checkPages(what: string, want: string[]): Promise<void> {
  const next = page.getByRole('link', { name: 'Next page' });
  for (let first = 0; first < want.length; first += pageSize) {
    if (first > 0) await next.click();
    const rows = want.slice(first, first + pageSize);
    await page.waitForFunction((ids) => [...document.querySelectorAll('a.row')].map((a) => a.textContent).join() === ids, rows.join());
  }
  checkEqual(`the links to a next page after ${what}`, await next.count(), 0);
}

// The oldest job runs. The pending jobs are older than the finished jobs, and the helper jobs are the newest.
const running = await submit(page, {
  name: 'pretrain',
  labels: { team: 'nlp', note: oddLabel.slice('note='.length) },
  roles: [role(['sleep', '3600'], 1)],
  services: [{
    name: 'reward',
    kind: 'JOB_KIND_SERVICE',
    roles: [{ ...role(['sleep', '3600']), ports: ['http'] }],
    service: { replicas_min: 1, replicas_max: 1 },
  }],
});
await page.goto(home);
await page.locator('tr', { hasText: running }).locator('.state', { hasText: 'running' }).waitFor();
const teamOf = (i: number): object => ({ team: i % 10 === 0 ? 'nlp' : 'vision' });
const pending = await submitPending('tune', 199, teamOf); // the running and pending jobs fill exactly two pages
const finished = await submitPending('ablation', 1500, teamOf);
await stop(finished);
const probes = await submitPending('find-engine', 500);
await stop(probes.slice(150));
const output = await shell('touch train.sh; llmos run -o json --name built --code upload --setup true --gpus 8 -- true');
const built = JSON.parse(output) as { job_id: string };
await stop([built.job_id]);

await page.goto(home);
await page.getByRole('link', { name: '199 pending' }).waitFor();
await checkPages('all jobs', [running, ...pending.toReversed(), built.job_id, ...finished.toReversed()]);
await page.getByRole('link', { name: 'First page' }).click();
await waitForFirstRow(page, running);

await page.getByLabel('Show helper jobs').check();
await page.getByRole('link', { name: probes[149] ?? '', exact: true }).waitFor();
await page.getByRole('link', { name: 'pretrain-reward-1', exact: true }).waitFor();
await page.goto(`${home}?name=env-&helpers=1`);
await page.locator('a.row').waitFor();
await page.getByLabel('Show helper jobs').uncheck();
await page.getByText('No jobs match the filters').waitFor();

const ofTeam = (ids: string[]): string[] => ids.filter((_, i) => i % 10 === 0).toReversed();
const labelInput = page.getByLabel('Filter by label');
await page.goto(home);
await page.getByRole('link', { name: 'Next page' }).click(); // a new filter starts at the first page
await labelInput.fill('team=nlp');
await labelInput.press('Enter');
await page.getByRole('link', { name: '20 pending' }).waitFor();
await checkPages('the jobs with a label', ['pretrain-reward-1', running, ...ofTeam(pending), ...ofTeam(finished)]);
await labelInput.fill(oddLabel);
await labelInput.press('Enter');
await page.reload();
await checkPages('the jobs with two labels', ['pretrain-reward-1', running]);
checkEqual('the labels of the filter', await page.locator('.labels bdi').allTextContents(), ['team=nlp', oddLabel]);
await portray(page, 'jobs-labels');
await page.getByRole('button', { name: `Remove the label ${oddLabel}` }).click();
await page.getByLabel('State', { exact: true }).selectOption('cancelled');
await checkPages('the cancelled jobs with a label', ofTeam(finished));

await labelInput.fill('team');
await labelInput.press('Enter');
check(await labelInput.evaluate((input: HTMLInputElement) => input.validity.patternMismatch), 'the filter accepts a label without a value');

await page.goto(`${home}jobs/${pending[1]}`);
await page.getByRole('link', { name: 'vision', exact: true }).click();
await page.getByRole('link', { name: '179 pending' }).waitFor();

await stop([...pending, ...probes.slice(0, 150)]); // llmos dev would stop them one at a time
await browser.close();
judge();
