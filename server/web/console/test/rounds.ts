// Tests the Rounds section of the job page against llmos dev.
import { execFile } from 'node:child_process';
import { promisify } from 'node:util';

import type { Locator } from 'playwright-core';

import { check, enter, env, judge, launch, listen, portray } from './browser';

const browser = await launch();
const { page } = await enter(browser, env('LINK'));
listen(page);

const row = (site: number): Locator => page.getByRole('table', { name: 'Sites' }).getByRole('row', { name: `Site ${site} ` });

const program = ['python3', `${env('SOURCE_DIR')}/test/e2e/testdata/rounds_site.py`];
const actions = ['ok', '0=ok', '1=ok', '2=nan', '0=ok', 'join', 'hold'];
const flags = ['--name', 'lm', '--array', '3', '--cpu', '0.1', '--env', 'SITES=3'];
const sdk = ['--env', `PYTHONPATH=${env('SOURCE_DIR')}/agent/sdk/python/src`];
await promisify(execFile)('llmos', ['run', ...flags, ...sdk, '--', ...program, ...actions], { cwd: env('PROJECT_DIR') });

await page.goto(new URL('/jobs/lm-1', page.url()).href);
await page.getByText(/^Round 2: closed .* at step 100, with 2Mi from sites 0-1, after waiting/).waitFor();
await page.getByText('Round 3: open; site 0 announced; sites 1-2 training').waitFor();
await row(0).getByText('announced').waitFor();
await row(0).getByText('2Mi').waitFor();
await row(2).getByText('Left out of round 2, because its contribution was not finite').waitFor();
await portray(page, 'rounds');

await row(2).getByRole('link').click();
await page.getByRole('heading', { name: 'lm-1_2' }).waitFor();
await row(2).getByText('training').waitFor();
check(await row(2).getAttribute('class') === 'chosen', "the page of an array's job does not mark the job's site");
await portray(page, 'rounds-site', ['light']);

// The reason can name nodes. The page must show such text as text.
const markup = '<img src=x onerror=alert(1)><b>bold</b>';
await page.route('**/api/v1/jobs/lm-1_2:explain', async (route) => {
  const reason = `the run cannot continue, because the shared weights of round 2 are only on unreachable nodes (${markup})`;
  await route.fulfill({ json: { reason, remedy: markup, details: [], would_start: [], rounds: { summary: [], sites: [], problem: reason } } });
});
await page.reload();
await page.getByText('the run cannot continue').waitFor();
check(await page.getByText(markup).count() === 2, 'the reason and the remedy do not both show their markup');
check(await page.locator('main img').count() === 0, "a node's name became an element");

await browser.close();
judge();
