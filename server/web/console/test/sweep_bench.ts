// Measures how long the page of a large sweep takes to open. make bench-console runs this script.
import { availableParallelism, loadavg } from 'node:os';

import { enter, env, launch } from './browser';

const loads = 7;

const browser = await launch();
const { context, page: first } = await enter(browser, env('LINK'));
await first.close();

/** Opens the sweep in a new tab. It returns the milliseconds until the table and all curves are painted. */
async function measureLoad(): Promise<number> {
  const page = await context.newPage();
  await page.goto(new URL(`/jobs/${env('JOB')}`, env('LINK')).href, { waitUntil: 'commit' });
  await page.waitForFunction(() => document.querySelector('table.runs tbody tr') && document.querySelector('.run-chart[aria-busy=false] .run-line'));
  const [elapsed, curves, selected] = await page.evaluate(async (): Promise<[number, number, number]> => {
    await new Promise(requestAnimationFrame);
    return [performance.now(), document.querySelectorAll('.run-line').length, document.querySelectorAll('.run-legend li').length];
  });
  if (curves !== selected) throw new Error(`the chart has ${curves} curves, want ${selected}`);
  await page.close();
  return Math.round(elapsed);
}

const times: number[] = [];
while (times.length < loads) times.push(await measureLoad());
const median = times.toSorted((a, b) => a - b)[Math.floor(loads / 2)];
console.log(`The sweep's page opened in ${median} ms (median of ${times.join(', ')}), at a load average of ${loadavg()[0]?.toFixed(1)} on ${availableParallelism()} cores`);
await browser.close();
