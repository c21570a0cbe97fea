// Checks the console against the responses of the previous release, which has no problems, metric
// summaries, failure groups or runs.
import type { Page, Route } from 'playwright-core';

import { checkEqual } from './run_fixtures';

const reject = (route: Route, status: number, field: string, message: string): Promise<void> => route.fulfill({ status, json: { error: { kind: '', message, hint: '', field, line: 0 } } });

export async function checkOlderServer(page: Page, home: string, sweepID: string, failedID: string): Promise<void> {
  const errors: string[] = [];
  page.on('pageerror', (error) => errors.push(error.message));
  await page.addInitScript(() => {
    const parse = JSON.parse;
    JSON.parse = (text): unknown => parse(text, (key, value: unknown) => (['problem', 'metrics', 'children_gpu_milli'].includes(key) ? undefined : value));
  });
  await page.route((url) => !!url.searchParams.get('fields')?.includes('jobs.problem'), (route) => reject(route, 400, 'fields', 'JobView has no field "problem"'));
  await page.route((url) => url.searchParams.has('logs'), (route) => reject(route, 400, 'logs', 'there is no parameter "logs"'));
  await page.route('**/api/v1/runs?*', (route) => reject(route, 404, '', 'there is no GET "/api/v1/runs" endpoint'));

  await page.goto(home);
  await page.getByRole('link', { name: failedID }).click();
  await page.locator('.words', { hasText: 'ValueError' }).waitFor();
  await page.goto(`${home}jobs/${sweepID}`);
  await page.getByRole('link', { name: `${sweepID}_0`, exact: true }).waitFor();
  checkEqual("the alerts on an older server's array page", await page.getByRole('alert').allInnerTexts(), []);
  await page.goto(`${home}compare?jobs=${sweepID}`);
  await page.getByText('The servers are too old to compare runs.').waitFor();
  checkEqual('the script errors with an older server', errors, []);
}
