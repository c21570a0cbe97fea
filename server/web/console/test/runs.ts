// Tests diagnoses and comparisons of runs against llmos dev with 8 GPUs.
import { enter, env, judge, launch, listen } from './browser';
import { checkComparisonControls, checkSelectedJobs, checkSweepPage } from './comparison_checks';
import { checkAxes, checkDivergedJob, checkFailedJob } from './job_page_checks';
import { divergingSpec, gpuArraySpec, gpuServiceSpec, submit, sweepSpec } from './run_fixtures';

const home = new URL('/', env('LINK')).href;
const browser = await launch();
const { page } = await enter(browser, env('LINK'));
listen(page, (url) => url.includes('nobody'));

const diverging = await submit(page, divergingSpec);
const sweep = await submit(page, sweepSpec);
const array = await submit(page, gpuArraySpec);
const service = await submit(page, gpuServiceSpec);

await page.goto(home);
for (const [id, gpus] of [[array, 6], [service, 2]] as const) {
  await page.locator('tr', { hasText: id }).locator('[data-label=GPUs]', { hasText: new RegExp(`^${gpus}$`) }).waitFor();
}
await page.locator('tr', { hasText: sweep }).getByText('12 of 12 array jobs finished').waitFor();

await checkSweepPage(page, home, sweep);
await checkComparisonControls(page, sweep);
await checkFailedJob(page, home);
await checkDivergedJob(page, home, diverging);
await checkSelectedJobs(page, home, sweep, diverging);
await checkAxes(page, home, diverging);

await browser.close();
judge();
