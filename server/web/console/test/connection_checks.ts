// Checks that the console recovers from the connection failures that a lost server causes. A real
// kill rarely hits the middle of a response, so these checks force that case. They expect the page of
// the running job steps-1.
import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';

import type { Page } from 'playwright-core';

import { check } from './browser';
import { beyond, step } from './steps';

// The job page also reads the log, but its query starts with the rank.
const firstLogPageRequest = '**/api/v1/jobs/steps-1/logs?tail_lines=*';

/**
 * Answers the next request for a URL pattern with the start of a body, and then closes the connection.
 * The promise `broken` resolves when the browser has seen the request fail.
 */
async function breakNextResponse(page: Page, pattern: string, bodyStart: string): Promise<{ broken: Promise<unknown> }> {
  const server = createServer((_request, response) => {
    response.writeHead(200, { 'Content-Type': 'application/json', 'Content-Length': bodyStart.length + 1 });
    response.write(bodyStart, () => response.socket?.end());
  });
  server.listen(0, '127.0.0.1');
  await once(server, 'listening');
  const { port } = server.address() as AddressInfo;
  const failure = page.waitForEvent('requestfailed', (request) => request.failure()?.errorText === 'net::ERR_CONTENT_LENGTH_MISMATCH');
  await page.route(pattern, (route) => route.continue({ url: `http://127.0.0.1:${port}/` }), { times: 1 });
  return { broken: failure.finally(() => server.close()) };
}

/** Checks that the job page keeps updating. The caller's listener reports an uncaught error. */
export async function checkBrokenResponse(page: Page): Promise<void> {
  const { broken } = await breakNextResponse(page, '**/api/v1/jobs/steps-1', '{"job":');
  await broken;
  await beyond(page, await step(page));
}

/** Checks that the outage warning disappears with the first new data. */
export async function checkOutageWarning(page: Page): Promise<void> {
  await page.route('**/api/v1/**', (route) => route.abort());
  await page.reload();
  await page.locator('.lost').waitFor();
  await page.unroute('**/api/v1/**');
  const warning = await page.waitForFunction(() => document.querySelector('.lead') && { isShown: !!document.querySelector('.lost') });
  const state = await warning.jsonValue();
  check(state?.isShown === false, 'the page shows new data below the outage warning');
}

/** Checks that the log page requests the log again, and drops the lines that the server sends again. */
export async function checkBrokenLogResponse(page: Page, home: string): Promise<void> {
  const line = JSON.stringify({ rank: 0, time: '9999-01-01T00:00:00Z', text: 'a line of the broken response' });
  const { broken } = await breakNextResponse(page, firstLogPageRequest, `${line}\n`);
  await page.goto(`${home}jobs/steps-1/logs`);
  await broken;
  await page.locator('.log .line', { hasText: 'step' }).first().waitFor();
  const stale = await page.getByText('a line of the broken response').count();
  check(stale === 0, 'the log page keeps a line of the broken response');
}

/** Checks that the log of one attempt, which the page requests only once, shows the error. */
export async function checkBrokenAttemptLogResponse(page: Page, home: string): Promise<void> {
  const { broken } = await breakNextResponse(page, firstLogPageRequest, '{"text":');
  await page.goto(`${home}jobs/steps-1/logs?attempt=1`);
  await broken;
  await page.getByText(/cannot reach any server/i).waitFor();
}
