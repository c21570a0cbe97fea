// Somebody's first hour with the console, against llmos dev.
import { join } from 'node:path';

import type { Page } from 'playwright-core';

import { ask, check, enter, env, judge, launch, listen, pictures, portray } from './browser';
import { checkArrayPages, checkCronPage, checkEditAndRunAgain, checkGeneratedNameFilter, checkHeaderCounts, checkQueuePositions, checkRollback, checkRunningGPUHours, checkServiceTraffic, checkUserNames } from './page_checks';

const link = env('LINK');
const home = new URL('/', link).href;

const training = `name: charts
retries: 1
labels: {team: vision, note: "<b>bold</b> \\"quoted\\" \\u202eright to left"}
roles:
  - name: worker
    count: 4
    command: |
      i=0; while [ $i -lt 2000 ]; do i=$((i+1)); echo "@llmos step=$i steps=2000 loss=$((900/(i+9))).$((i%10)) accuracy=$((900*i/(i+60)))e-3 learning_rate=$((2000-i))e-7"; echo "needle $i of $RANK"; sleep 0.25; done
    resources: {gpus: 1, cpu: 0.1, memory: 64Mi}
`;

// What a task may print: markup, a terminal's codes, a title, a turned line, a progress bar, and bytes that are no text.
const hostile = `name: preprocess
command: |
  printf '<img src=x onerror=alert(1)> "quotes" &amp;\\n'
  printf '\\033[31mred\\033[0m \\033]0;title\\007 plain\\n'
  printf 'abc \\342\\200\\256 turned\\n'
  printf '10%%\\r50%%\\r100%% done\\n'
  head -c 300 /dev/urandom; echo; echo 'RuntimeError: it fails' >&2; exit 3
retries: 0
`;

/** Types a job file, waits for its plan, and submits it. */
async function submit(page: Page, file: string): Promise<string> {
  await page.getByRole('link', { name: 'New job' }).click();
  await page.getByLabel('Job file').fill(file);
  await page.getByText(/The job would (start now|be pending)/).waitFor();
  await page.getByRole('button', { name: 'Submit' }).click();
  await page.waitForURL('**/jobs/*');
  return decodeURIComponent(new URL(page.url()).pathname.split('/')[2] ?? '');
}

/** Drops a file on the page, as from a desktop. */
async function drop(page: Page, name: string, text: string): Promise<void> {
  const data = await page.evaluateHandle(([n, t]) => {
    const d = new DataTransfer();
    d.items.add(new File([t as string], n as string));
    return d;
  }, [name, text]);
  await page.dispatchEvent('main', 'drop', { dataTransfer: data });
}

/** Confirms the dialog of an action, which names the command that does the same. */
async function confirm(page: Page, verb: string, command: string): Promise<void> {
  const dialog = page.getByRole('dialog');
  check((await dialog.locator('code').textContent())?.startsWith(command) === true, `the dialog to ${verb} does not show ${command}`);
  await dialog.getByRole('button', { name: verb, exact: true }).click();
  await dialog.waitFor({ state: 'hidden' });
}

const browser = await launch();
await (await enter(browser, env('DEV_LINK'))).context.close();
const { context, page } = await enter(browser, link);
let signedIn = true;
listen(page, (url) => !signedIn || url.includes('nobody') || url.includes('before=x') || url.includes(':plan'));
page.on('dialog', (d) => { check(false, `a text has run as a script: ${d.message()}`); void d.dismiss(); });

// A link that is opened by somebody else later lets nobody in, and says so.
const stranger = await (await browser.newContext()).newPage();
await stranger.goto(link);
await stranger.getByText('was already used').waitFor();
await portray(stranger, 'signin');
await stranger.context().close();

await page.goto(home);
await page.getByText('No jobs yet').waitFor();
await portray(page, 'jobs-none', ['light']);

// By a form, and by a dropped file: a fault names its line, then the plan, then the job.
await page.goto(home + 'new');
await page.getByLabel('Job file').fill('name: x\ncommand: [true]\nresources: {gpsu: 1}\n');
await page.getByText('line 3').waitFor();
await portray(page, 'new-fault', ['light']);
await drop(page, 'charts.yaml', training);
await page.getByText('The job would start now').waitFor();
await portray(page, 'new');
await page.getByRole('button', { name: 'Submit' }).click();
await page.waitForURL('**/jobs/charts-1');
const bad = await submit(page, hostile);
const waits = await submit(page, 'name: fine-tune-of-the-8b-model-lr-0-0003-batch-512-ab\ncommand: [sleep, 60]\nresources: {gpus: 6}\n');
await page.getByText(/needs 6 GPUs/i).first().waitFor();
await portray(page, 'job-waits');

// It trains: the step grows by itself, and what it measures is drawn.
await page.goto(home + 'jobs/charts-1');
const lead = page.locator('.lead').first();
await page.waitForFunction(() => /step \d+ of 2,000/.test(document.querySelector('.lead')?.textContent ?? ''));
const before = await lead.textContent();
await page.waitForFunction((old) => document.querySelector('.lead')?.textContent !== old, before);
await page.locator('.plot canvas').first().waitFor();
check((await page.getByText('<b>bold</b> "quoted" ⟨U+202E⟩right to left').count()) === 1, 'a label is not shown as it was typed');
check((await page.locator('.timeline [title^="Attempt 1:"]').count()) === 1, 'the timeline does not show attempt 1');
await portray(page, 'job-runs');

// The curves of one rank, which stand in the address.
await page.getByRole('link', { name: 'Metrics for rank 3' }).click();
await page.getByRole('heading', { name: 'Metrics for rank 3' }).waitFor();
await page.locator('.plot canvas').first().waitFor();
const drawn = await ask<{ series: { rank: number }[] }>(page, '/api/v1/jobs/charts-1/series?rank=3');
check(drawn.series.length > 0 && drawn.series.every((s) => s.rank === 3), 'the curves of rank 3 are of others');

// A word in the logs of all ranks.
await page.getByRole('link', { name: 'Logs', exact: true }).click();
await page.locator('.log .line').first().waitFor();
await page.keyboard.press('/');
await page.keyboard.type('needle 7 of 3');
await page.waitForFunction(() => [...document.querySelectorAll('.log mark')].some((m) => m.textContent === 'needle 7 of 3'));
check(new URL(page.url()).searchParams.get('find') === 'needle 7 of 3', 'the address does not hold what was looked for');
await portray(page, 'log-find', ['light']);

// What a task prints stays text.
await page.goto(home + `jobs/${bad}`);
await page.getByText('RuntimeError: it fails').first().waitFor();
await portray(page, 'job-failed');
await page.goto(home + `jobs/${bad}/logs`);
for (const text of ['<img src=x onerror=alert(1)> "quotes" &amp;', 'red  plain', 'abc ⟨U+202E⟩ turned', '100% done']) await page.locator('.log').getByText(text, { exact: true }).waitFor();
check((await page.locator('.log img').count()) === 0, 'markup in a log became part of the page');
await portray(page, 'log-failed');

// A shell beside a rank.
const shell = await context.newPage();
listen(shell);
await shell.goto(home + 'shell/charts-1?rank=2');
await shell.locator('.xterm-helper-textarea').focus();
await shell.keyboard.type('echo rank=$RANK.\n');
await shell.locator('.xterm-rows').getByText('rank=2.').waitFor();
await portray(shell, 'shell', ['light']);
await shell.keyboard.type('exit 3\n');
await shell.getByText('The shell exited with code 3').waitFor();
await shell.close();

// A service answers, and is scaled.
const service = await submit(page, `name: web
service: {replicas: 1}
command: python3 -m http.server $LLMOS_PORT_HTTP
env: {VERSION: one}
resources: {cpu: 0.1, memory: 64Mi}
`);
await page.getByText('1 of 1').waitFor();
await page.getByRole('button', { name: 'Scale' }).click();
await page.getByLabel('Minimum replicas').fill('2');
await page.getByLabel('Maximum replicas').fill('2');
await confirm(page, 'Scale', `llmos scale ${service} 2`);
await page.getByText('2 of 2').waitFor();
await checkServiceTraffic(page);
await portray(page, 'service');
await page.goto(home + 'services');
await page.getByText('2 of 2').waitFor();
await portray(page, 'services');
await checkRollback(page, home, service);

// A node is drained, and takes work again.
await page.goto(home + 'nodes');
await page.locator('a.row').first().waitFor();
await portray(page, 'nodes');
await page.keyboard.press('j');
await page.keyboard.press('Enter');
await page.getByRole('button', { name: 'Drain' }).click();
await confirm(page, 'Drain node', 'llmos drain ');
await page.getByText('drained: from the console').waitFor();
await portray(page, 'node');
await page.getByRole('button', { name: 'Undo drain' }).click();
await confirm(page, 'Undo drain', 'llmos drain ');
await page.getByRole('button', { name: 'Drain' }).waitFor();

await checkArrayPages(page, home);
await checkQueuePositions(page, home);
await checkHeaderCounts(page, home);
await checkUserNames(page, home, 'charts-1');

await page.goto(home);
await page.getByRole('link', { name: waits }).waitFor();
await portray(page, 'jobs');
await page.goto(home + 'queues');
await page.getByRole('link', { name: waits }).waitFor();
await checkRunningGPUHours(page);
await page.getByRole('cell', { name: '…' }).first().waitFor({ state: 'hidden' });
await portray(page, 'queues');
await checkEditAndRunAgain(page, home, bad);
await checkGeneratedNameFilter(page, home);
await checkCronPage(page, home);

// Stopped, by a dialog that says what ends.
await page.goto(home + 'jobs/charts-1');
await page.locator('.resources canvas').first().waitFor();
await page.screenshot({ path: join(pictures, 'job-overview.png') }); // for the manual
await page.getByRole('button', { name: 'Stop' }).click();
await page.getByText('Stops 4 tasks on 1 node').waitFor();
await portray(page, 'stop', ['light']);
await confirm(page, 'Stop job', 'llmos stop charts-1');
await page.getByText('cancelled').first().waitFor();

// Wrong input gets a sentence, and the page stays usable.
await page.goto(home + 'jobs/nobody-1');
await page.getByRole('alert').waitFor();
await page.goto(home + '?state=sideways&name=%00%ff&queue=../..&before=x');
await page.locator('[role=alert], .empty, table').first().waitFor();
await page.goto(home + 'new');
await page.getByText('The job would start now').waitFor();
await page.evaluate(() => {
  const d = new DataTransfer();
  d.items.add(new File([new Uint8Array(100 << 20)], 'data.bin'));
  document.querySelector('main')?.dispatchEvent(new DragEvent('drop', { dataTransfer: d, bubbles: true, cancelable: true }));
});
await page.getByText('data.bin is 100Mi').waitFor();
await page.getByLabel('Job file').fill('name: y\ncommand: [true]\n');
await page.getByText('The job would start now').waitFor();
signedIn = false;
await context.clearCookies();
await page.goto(home);
await page.getByRole('heading', { name: 'Sign in' }).waitFor();

await browser.close();
judge();
