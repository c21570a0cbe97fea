// Tests the pages for models and datasets against llmos dev.
import { execFile } from 'node:child_process';
import { promisify } from 'node:util';

import { check, enter, env, judge, launch, listen, portray } from './browser';

const shell = (script: string): Promise<unknown> => promisify(execFile)('sh', ['-ec', script], { cwd: env('PROJECT_DIR') });
const serve = (model: string): Promise<unknown> => shell(`llmos serve --name assistant --cpu 0.1 --input model=${model} -- \
  ${process.execPath} -e 'http.createServer((_, res) => res.end()).listen(process.env.LLMOS_PORT_HTTP)'`);

const home = new URL('/', env('LINK')).href;
const browser = await launch();
const { page } = await enter(browser, env('LINK'));
listen(page, (url) => url.includes('missing'));

await page.getByRole('link', { name: 'Models' }).click();
await page.getByText('No models or datasets found.').waitFor();

await shell(`
  seq 50000 > dialogs.txt
  llmos data push dialogs.txt support/dialogs:v1
  llmos run --wait --name tune --code upload --cpu 0.1 --param lr=0.1,0.2 --parallel 1 --input support/dialogs --save out=chat:best -- \
    sh -c 'echo "@llmos step=100 loss=$LLMOS_PARAM_LR accuracy=0.9"; mkdir out; seq 0 $LLMOS_PARAM_LR 9000 > out/model.safetensors'
  llmos run --wait --name evaluate --cpu 0.1 --input chat@2 -- true`);
await serve('chat:best');

const row = (text: RegExp): Promise<void> => page.locator('tbody tr', { hasText: text }).waitFor();
await row(/^chatbest.*assistant-\d+ serving/);
const names = await page.locator('a.row').allInnerTexts();
check(names.join() === 'chat,support/dialogs', `the page lists the artifacts ${names.join()}`);
await portray(page, 'artifacts', ['light']);

await page.getByRole('link', { name: 'support/dialogs', exact: true }).click();
await page.reload();
await row(/^1v1.*tune-1 succeeded/);

await page.goto(`${home}artifacts/chat`);
await row(/^1besttune-1_0.*loss 0\.1.*assistant-\d+ serving/);
await row(/^2tune-1_1.*loss 0\.2.*evaluate-\d+ succeeded/);
await portray(page, 'artifact');

await page.getByRole('link', { name: /^assistant-/ }).click();
await page.getByText('Serving chat@1 from tune-1_0').waitFor();
await serve('chat@2');
await page.getByText('Serving chat@2 from tune-1_1').waitFor();
await page.getByText('Serving chat@1').waitFor({ state: 'detached' });
await portray(page, 'served-version', ['light']);

await page.goto(`${home}jobs/tune-1`);
await page.locator('table.runs').waitFor();
check(await page.getByRole('heading', { name: 'Array jobs' }).count() === 0, "the sweep's page lists its runs twice");

await page.goto(`${home}artifacts/missing`);
await page.getByText('there is no artifact').waitFor();

await browser.close();
judge();
