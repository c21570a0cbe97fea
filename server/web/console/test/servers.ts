// The console on a cluster of three servers: it goes on when the leader is killed, in eight tabs at once.
import { check, enter, env, judge, launch, listen, portray } from './browser';
import { checkBrokenAttemptLogResponse, checkBrokenLogResponse, checkBrokenResponse, checkOutageWarning } from './connection_checks';
import { large } from './large';
import { beyond, step } from './steps';

const tabs = 8; // more than a browser's six connections to a server

const browser = await launch();
const { context, page } = await enter(browser, env('LINK'));
const home = new URL('/', env('LINK')).href;

let dying = false; // answers that say so are then no fault
listen(page, () => dying);

const pages = [page];
while (pages.length < tabs) {
  const p = await context.newPage();
  listen(p, () => dying);
  pages.push(p);
}
await Promise.all(pages.map((p) => p.goto(home + 'jobs/steps-1')));
await Promise.all(pages.map((p) => beyond(p, 0)));
await Promise.all(pages.map(async (p) => beyond(p, await step(p))));

dying = true;
const last = await Promise.all(pages.map(step));
process.kill(Number(env('LEADER')), 'SIGKILL');
const killed = performance.now();
// One step may have been on its way; two more come from another leader.
await Promise.all(pages.map((p, i) => beyond(p, (last[i] ?? 0) + Number(env('STEPS')))));
console.log(`${tabs} tabs went on ${((performance.now() - killed) / 1000).toFixed(1)} s after the leader was killed`);
check((await page.locator('.lost').count()) === 0, 'a page that goes on says that nobody answers');
for (const p of pages.slice(1)) await p.close();

await checkBrokenResponse(page);
await checkOutageWarning(page);
await checkBrokenAttemptLogResponse(page, home);
await checkBrokenLogResponse(page, home);

await large(page, home, portray);
check((await page.locator('.lost').count()) === 0, 'a page at rest says that nobody answers');

await browser.close();
judge();
