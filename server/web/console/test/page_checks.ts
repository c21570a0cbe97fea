// Checks that compare the console's pages with the CLI and the API. dev.ts runs them on a cluster
// with 8 GPUs, of which a running job uses 4.
import { execFile } from 'node:child_process';
import { promisify } from 'node:util';

import type { Page } from 'playwright-core';

import type { JobView } from '../src/types';
import { ask, check, portray } from './browser';

const maxRequestBatches = 300;

/** Runs a shell script that can call llmos, and returns its output. */
async function shell(script: string): Promise<string> {
  return (await promisify(execFile)('sh', ['-ec', script])).stdout.trim();
}

/** Submits a job with llmos run, and returns the job's ID. */
async function run(flags: string): Promise<string> {
  return (JSON.parse(await shell(`llmos run -o json ${flags}`)) as { job_id: string }).job_id;
}

const rowIDs = (page: Page): Promise<string[]> => page.locator('a.row').allInnerTexts();

/** Runs the example commands of a service's page, and waits for the requests in the logs and charts. */
export async function checkServiceTraffic(page: Page): Promise<void> {
  const [createKey, curl] = await page.locator('.example code').allInnerTexts();
  const key = await shell(`${createKey}; echo "$API_KEY"`);
  const points = page.locator('figure').first().locator('tbody tr');
  for (let batch = 0; batch < maxRequestBatches && await points.count() < 4; batch++) {
    const statuses = await shell(`API_KEY=${key}; for i in $(seq 20); do ${curl} -s --noproxy '*' -o /dev/null -w '%{http_code}\\n'; done`);
    check(statuses.split('\n').every((status) => status === '200'), `the example request returned ${statuses}`);
  }
  await page.locator('.log').getByText('"GET / HTTP/1.1" 200').last().waitFor();
  await page.locator('figcaption', { hasText: /Latency.* \d[\d.]* ms/ }).waitFor();
  await page.locator('figure', { hasText: 'Requests per second' }).locator('td.number', { hasText: /[1-9]/ }).first().waitFor({ state: 'attached' });
  await page.locator('.plot canvas').nth(1).waitFor();
  check(await page.locator('nav [aria-current]').innerText() === 'Services', 'the navigation does not mark Services');
}

/** Updates a service that has two replicas and VERSION=one, and rolls the update back. */
export async function checkRollback(page: Page, home: string, id: string): Promise<void> {
  await page.goto(`${home}jobs/${id}`);
  const button = page.getByRole('button', { name: 'Roll back' });
  check(await button.isDisabled(), 'a service with one revision can be rolled back');
  const status = await page.evaluate(async (job) => {
    const file = await (await fetch(`/api/v1/jobs/${job}/file`)).text();
    return (await fetch('/api/v1/jobs?update=true', { method: 'POST', headers: { 'Content-Type': 'application/yaml' }, body: file.replace('VERSION: one', 'VERSION: two') })).status;
  }, id);
  check(status === 200, `the service update returned ${status}`);
  await button.click();
  const dialog = page.getByRole('dialog');
  await dialog.getByText(`llmos rollback ${id}`).waitFor();
  await portray(page, 'rollback', ['dark']);
  await dialog.getByRole('button', { name: 'Roll back' }).click();
  await dialog.waitFor({ state: 'hidden' });
  const { job } = await ask<JobView>(page, `/api/v1/jobs/${id}`);
  check(job.serving?.revision === '3' && JSON.stringify(job.spec).includes('"VERSION":"one"') && job.spec.service?.replicas_min === 2, `after the rollback, the service is ${JSON.stringify(job)}`);
}

export async function checkArrayPages(page: Page, home: string): Promise<void> {
  const id = await run('--name sweep --array 60%2 --cpu 0.1 -- sleep 600');
  await page.goto(`${home}jobs/${id}`);
  const seen: string[] = [];
  for (const first of [0, 25, 50]) {
    if (first > 0) await page.getByRole('link', { name: 'Next page' }).click();
    await page.getByRole('link', { name: `${id}_${first}`, exact: true }).waitFor();
    seen.push(...await rowIDs(page));
  }
  check(seen.length === 60 && seen.every((child, i) => child === `${id}_${i}`), `the array's pages list ${seen.join(' ')}`);
  check(await page.getByRole('link', { name: 'Next page' }).count() === 0, 'the last page of the array has a next page');
  await portray(page, 'array');
  await page.getByLabel('State', { exact: true }).selectOption('running');
  await page.waitForFunction(() => document.querySelectorAll('a.row').length === 2);
}

/** Compares the Queues page, the job page and llmos why. The job with a dependency is first by priority, but has no position. */
export async function checkQueuePositions(page: Page, home: string): Promise<void> {
  const blocked = await run('--name report --after charts --priority 90 --gpus 1 -- true');
  const ids = [await run('--name evaluate --priority 20 --gpus 7 -- true'), await run('--name distill --priority 40 --gpus 8 -- true')];
  for (const id of ids) {
    await page.goto(`${home}jobs/${id}`);
    const onJobPage = await page.locator('p', { hasText: 'Position in the queue' }).locator('b').first().innerText();
    const inCLI = /position in the queue: (\d+)/.exec(await shell(`llmos why ${id}`))?.[1];
    check(onJobPage === inCLI, `${id} has position ${onJobPage} on its page and ${inCLI} in llmos why`);
    await page.goto(`${home}queues`);
    await page.locator('tr', { hasText: id }).filter({ has: page.locator('td:first-child', { hasText: new RegExp(`^${inCLI}$`) }) }).waitFor();
  }
  await page.locator('tr', { hasText: blocked }).locator('td:first-child', { hasText: '–' }).waitFor();
}

/** Expects that the cluster has a job array and a service, which are one row each. */
export async function checkHeaderCounts(page: Page, home: string): Promise<void> {
  for (const [filter, state] of [['', 'running'], ['', 'pending'], ['?name=distill', 'pending'], ['?user=me', 'running']]) {
    await page.goto(home + filter);
    const link = page.getByRole('link', { name: new RegExp(`^\\d+ ${state}$`) });
    const count = Number.parseInt(await link.innerText(), 10);
    check(count > 0, `the header counts no ${state} jobs for the filter "${filter}"`);
    await link.click();
    await page.waitForFunction(([rows, wanted]) => {
      const states = [...document.querySelectorAll('tbody .state')];
      return states.length === rows && states.every((cell) => cell.textContent === wanted);
    }, [count, state]);
  }
}

export async function checkUserNames(page: Page, home: string, jobID: string): Promise<void> {
  const { user } = (await ask<JobView>(page, `/api/v1/jobs/${jobID}`)).job;
  const name = (await ask<{ names: Record<string, string> }>(page, `/api/v1/users:names?name_ids=${user}`)).names[user];
  check(name === 'alice' && user === 'account-7', `user ${user} has the name ${name}`);
  for (const path of ['', 'queues', `jobs/${jobID}`]) {
    await page.goto(home + path);
    await page.locator('main').getByText(name ?? '', { exact: true }).first().waitFor();
    await page.waitForFunction((id) => !document.body.innerText.includes(id), user);
  }
}

/** Resubmits a finished job with a name, and a job with a generated name, without edits. */
export async function checkEditAndRunAgain(page: Page, home: string, finishedID: string): Promise<void> {
  for (const id of [await run('--cpu 0.1 --env "GREETING=a: b" -- echo "#1" true'), finishedID]) {
    await page.goto(`${home}jobs/${id}`);
    await page.getByRole('button', { name: 'Edit and run again' }).click();
    await page.getByText('The job would start now').waitFor();
    const text = await page.getByLabel('Job file').inputValue();
    check(/^command: /m.test(text), `${id} is not shown as a job file: ${text}`);
    if (id === finishedID) await portray(page, 'edit', ['light']);
    await page.getByRole('button', { name: 'Submit' }).click();
    await page.waitForURL('**/jobs/*');
    const before = (await ask<JobView>(page, `/api/v1/jobs/${id}`)).job;
    const after = (await ask<JobView>(page, `/api/v1${new URL(page.url()).pathname}`)).job;
    check(after.id !== id && JSON.stringify(after.spec) === JSON.stringify(before.spec), `${JSON.stringify(before.spec)} was resubmitted as ${JSON.stringify(after.spec)}`);
  }
}

export async function checkGeneratedNameFilter(page: Page, home: string): Promise<void> {
  const id = await run('--cpu 0.1 -- uname');
  await page.goto(`${home}?name=unam`);
  await page.getByRole('link', { name: id }).waitFor();
}

export async function checkCronPage(page: Page, home: string): Promise<void> {
  const id = await run('--name yearly --cron "0 0 1 1 *" --cpu 0.1 -- true');
  await page.goto(`${home}jobs/${id}`);
  await page.getByText('No runs found').waitFor();
  await portray(page, 'cron', ['light']);
}

/** Expects the Queues page, and that no job with GPUs has finished yet. */
export async function checkRunningGPUHours(page: Page): Promise<void> {
  const hours = await page.locator('section', { hasText: 'GPU usage by user' }).locator('td.number').first().innerText();
  check(Number(hours) > 0, `a running job has used ${hours} GPU hours`);
}
