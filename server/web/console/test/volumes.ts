// Tests the Volumes page against llmos dev.
import { execFile } from 'node:child_process';
import { promisify } from 'node:util';

import type { Locator } from 'playwright-core';

import { check, enter, env, judge, launch, listen, portray } from './browser';

const shell = async (script: string): Promise<string> =>
  (await promisify(execFile)('sh', ['-ec', script], { cwd: env('PROJECT_DIR') })).stdout;

const browser = await launch();
const { page } = await enter(browser, env('LINK'));
let expectsRejection = false;
listen(page, (url) => expectsRejection && url.includes('/api/v1/volumes/'));

const row = (name: string): Locator => page.locator('tbody tr', { has: page.getByRole('button', { name: `Delete ${name}`, exact: true }) });

/** Clicks a download link, and checks the archive's name and the text of its file "log". */
async function checkDownload(name: string, link: RegExp, want: string): Promise<void> {
  const started = page.waitForEvent('download');
  await row(name).getByRole('link', { name: link }).click();
  const download = await started;
  check(download.suggestedFilename() === `${name}.tar`, `the download of ${name} is named ${download.suggestedFilename()}`);
  const text = await shell(`tar -xOf ${await download.path()} ${name}/log`);
  check(text === want, `the download of ${name} has the text ${JSON.stringify(text)}, want ${JSON.stringify(want)}`);
}

await page.getByRole('link', { name: 'Volumes' }).click();
await page.getByText('No volumes found.').waitFor();

await shell(`
  for name in notes database cache; do
    llmos volume create $name --size 1Gi
    llmos run --wait --cpu 0.1 --volume $name -- sh -c 'cd $(env | sed -n "s/^LLMOS_VOLUME_[A-Z]*=//p"); echo old > log; seq 400000 > data'
  done
  llmos run --wait --cpu 0.1 --volume notes -- sh -c 'echo new > $LLMOS_VOLUME_NOTES/log'
  llmos volume create empty --personal
  llmos volume resize cache 1Mi
  llmos run --name writer --cpu 0.1 --volume database -- sh -c 'echo new >> $LLMOS_VOLUME_DATABASE/log; exec sleep infinity'`);
await row('database').getByText('is in use by job writer-1').waitFor();
await row('cache').getByText('exceeds its size limit').waitFor();
await row('cache').getByText('llmos volume resize cache').waitFor();
await row('notes').getByText('idle').waitFor();
check(await row('empty').getByRole('link').count() === 0, 'a volume without a stored version has a download link');
await page.reload();
await checkDownload('notes', /^Download files/, 'new\n');
await row('notes').getByText('History (1)').click();
await checkDownload('notes', /^Version 1/, 'old\n');
await checkDownload('database', /^Download version \d+/, 'old\n');
check(await row('database').getByText('Download files').count() === 0, 'a volume in use offers its old version as the newest files');
await portray(page, 'volumes');

// The server rejects the deletion of a volume in use, and the dialog shows the reason.
const dialog = page.getByRole('dialog');
expectsRejection = true;
await page.getByRole('button', { name: 'Delete database' }).click();
await dialog.getByRole('button', { name: 'Delete', exact: true }).click();
await dialog.getByRole('alert').getByText('writer-1').first().waitFor();
await portray(page, 'volume-delete', ['light']);
await dialog.getByRole('button', { name: 'Cancel' }).click();
expectsRejection = false;

await page.getByRole('button', { name: 'Delete cache' }).click();
await dialog.getByRole('button', { name: 'Cancel' }).click();
await page.getByRole('button', { name: 'Delete notes' }).click();
await dialog.getByRole('button', { name: 'Delete', exact: true }).click();
await row('notes').waitFor({ state: 'detached' });
const remaining = (await shell("llmos volume ls | awk 'NR > 1 { print $1 }'")).trim().split('\n').join();
check(remaining === 'cache,database,empty', `after one deletion, the cluster has the volumes ${remaining}`);

// A node's error can quote a file name that a task chose. The page must show such markup as text.
const markup = '<img src=x onerror=alert(1)><b>bold</b>';
await page.route('**/api/v1/volumes?*', async (route) => {
  const reason = `volume cache has changes that node dev cannot store: ${markup}`;
  const definition = { id: 'v', name: 'cache', queue: 'default', personal: false, limit_bytes: '1' };
  const volume = { definition, writer: null, version: '0', save_error: '', used_bytes: '0' };
  const view = { volume, status: 'VOLUME_STATUS_UNSTORED', reason, remedy: markup, versions: [], protected_version: '0', owner_name: markup };
  await route.fulfill({ json: { volumes: [view], more: false } });
});
await page.reload();
await page.getByRole('button', { name: 'Delete cache' }).click();
await dialog.getByText(markup).waitFor();
check(await page.locator('tbody').getByText(markup).count() === 3, 'the owner, the reason and the remedy do not all show their markup');
check(await page.locator('main img, main b, dialog img, dialog b').count() === 0, "a user's text became an element");

await browser.close();
judge();
