// Measures how long the page of a large sweep takes to open. make bench-console runs this script.
import { readFileSync } from 'node:fs';
import { availableParallelism, loadavg } from 'node:os';

import { enter, env, launch } from './browser';

const loads = 7;
const msPerTick = 10; // of the CPU times in /proc

/** All values are in milliseconds. Unlike the elapsed time, the CPU times depend little on other load. */
interface Load { elapsed: number; browserCPU: number; clusterCPU: number }

const browser = await launch();
const { page } = await enter(browser, env('LINK'));
const devtools = await browser.newBrowserCDPSession();
const secondsByProcess = new Map<number, number>(); // includes the processes that have exited

async function browserCPU(): Promise<number> {
  for (const { id, cpuTime } of (await devtools.send('SystemInfo.getProcessInfo')).processInfo) secondsByProcess.set(id, cpuTime);
  return 1000 * [...secondsByProcess.values()].reduce((sum, seconds) => sum + seconds, 0);
}

function clusterCPU(): number {
  const stats = env('PIDS').split(',').map((pid) => readFileSync(`/proc/${pid}/stat`, 'utf8').split(') ')[1]?.split(' ') ?? []);
  return msPerTick * stats.reduce((sum, fields) => sum + Number(fields[11]) + Number(fields[12]), 0);
}

/** Loads the sweep's URL, and waits until the table and all curves are drawn. */
async function measureLoad(): Promise<Load> {
  await page.goto(new URL('/services', env('LINK')).href);
  await page.locator('.empty').waitFor();
  const [browserBefore, clusterBefore] = [await browserCPU(), clusterCPU()];
  await page.goto(new URL(`/jobs/${env('JOB')}`, env('LINK')).href, { waitUntil: 'commit' });
  const [elapsed, curves, selected] = await page.evaluate(async (): Promise<[number, number, number]> => {
    await new Promise<void>((resolve, reject) => {
      const check = (): void => { if (document.querySelector('table.runs tbody tr') && document.querySelector('.run-chart[aria-busy=false]')) resolve(); };
      new MutationObserver(check).observe(document, { subtree: true, childList: true, attributes: true });
      setTimeout(() => reject(new Error('the page shows no comparison after 60 s')), 60_000);
      check();
    });
    await new Promise(requestAnimationFrame);
    const lines = document.querySelectorAll('.run-chart:first-child .run-line');
    return [performance.now(), lines.length, document.querySelectorAll('.run-legend li').length];
  });
  if (curves === 0 || curves !== selected) throw new Error(`the chart has ${curves} curves, want ${selected}`);
  return { elapsed, browserCPU: await browserCPU() - browserBefore, clusterCPU: clusterCPU() - clusterBefore };
}

const results: Load[] = [];
while (results.length < loads) results.push(await measureLoad());
const sorted = (key: keyof Load): number[] => results.map((load) => Math.round(load[key])).toSorted((a, b) => a - b);
const median = (key: keyof Load): number => sorted(key)[Math.floor(loads / 2)] ?? 0;
console.log(`The sweep's page opened in ${median('elapsed')} ms (median of ${sorted('elapsed').join(', ')})`);
console.log(`Median CPU time: ${median('browserCPU')} ms in the browser, and ${median('clusterCPU')} ms in the server and the agent`);
console.log(`Load average: ${loadavg()[0]?.toFixed(1)} on ${availableParallelism()} cores`);
await browser.close();
