// Links to the W&B, MLflow and TensorBoard pages whose URLs a job printed.
import type { JSX } from 'preact';
import { useEffect, useState } from 'preact/hooks';

import { lines, path } from './api';
import { printed } from './format';
import { ended, front } from './model';
import type { JobView, LogLine } from './types';

const headLines = 2000;
const tailLines = 200;
const maxCharsPerRead = 512 << 10;
const maxLineChars = 2048;
const maxLinks = 6;

/**
 * The first pattern that matches a line names the tracker. The trackers print these lines:
 *
 *   wandb: 🚀 View run at URL                         (W&B, when the run starts)
 *   wandb: 🚀 View run NAME at: URL                   (W&B, when the run ends)
 *   🏃 View run NAME at: URL                          (MLflow, when the run ends)
 *   TensorBoard VERSION at URL (Press CTRL+C to quit)
 */
const formats: [tracker: string, pattern: RegExp][] = [
  ['W&B', /\bwandb: .{0,8}View run (?:.{0,200} )?at:? (https?:\/\/\S+)/],
  ['MLflow', /\bView run .{1,200} at: (https?:\/\/\S+\/experiments\/\S+\/runs\/\S+)/],
  ['TensorBoard', /\bTensorBoard \d\S* at (https?:\/\/\S+)/],
];

interface TrackerLink { tracker: string; url: URL }

function parseLink(line: string): TrackerLink | null {
  if (line.length > maxLineChars || !line.includes('http')) return null;
  const text = printed(line);
  for (const [tracker, pattern] of formats) {
    const address = pattern.exec(text)?.[1]?.replace(/\.$/, '');
    if (!address || !URL.canParse(address)) continue;
    const url = new URL(address);
    return url.username || url.password ? null : { tracker, url }; // a user name can disguise the host
  }
  return null;
}

/** Passes the first and the last lines of a rank's log to visit. */
async function scanLog(id: string, rank: number, signal: AbortSignal, visit: (text: string) => void): Promise<void> {
  const readsToEnd = async (query: string): Promise<boolean> => {
    let linesLeft = headLines;
    let charsLeft = maxCharsPerRead;
    const hasBudget = (): boolean => linesLeft > 0 && charsLeft > 0;
    await lines<LogLine>(`/jobs/${path(id)}/logs?rank=${rank}${query}`, signal, ({ text = '' }) => {
      visit(text);
      linesLeft--;
      charsLeft -= text.length;
      return hasBudget();
    });
    return hasBudget();
  };
  if (!await readsToEnd('')) await readsToEnd(`&tail_lines=${tailLines}`);
}

/**
 * The servers audit reads of another user's log. The page therefore reads the log only when the page
 * opens, when the job first reports progress, and when the job ends.
 */
function useTrackerLinks(view: JobView): TrackerLink[] {
  const [links, setLinks] = useState<TrackerLink[]>([]);
  const [hasProgress, setHasProgress] = useState(!!front(view.progress));
  if (!hasProgress && front(view.progress)) setHasProgress(true);
  const hasLog = view.tasks.some((task) => Number(task.started_ms) > 0);
  useEffect(() => {
    if (!hasLog) return undefined;
    const abort = new AbortController();
    const found = new Map<string, TrackerLink>();
    const visit = (text: string): void => {
      const link = found.size < maxLinks ? parseLink(text) : null;
      if (link) setLinks([...found.set(link.url.href, link).values()]);
    };
    const scan = async (): Promise<void> => {
      // Frameworks report to a tracker from the first or the last rank.
      for (const rank of new Set([0, view.tasks.length - 1])) await scanLog(view.job.id, rank, abort.signal, visit);
    };
    scan().catch(() => { /* the Logs page explains why a log is unavailable */ });
    return () => abort.abort();
  }, [view.job.id, hasLog, hasProgress, ended(view.job)]);
  return links;
}

export function TrackerLinks({ view }: { view: JobView }): JSX.Element | null {
  const links = useTrackerLinks(view);
  if (links.length === 0) return null;
  return <p class="pair trackers">
    <span class="faint">Links from the log:</span>
    {links.map(({ tracker, url }) => <a key={url.href} href={url.href} title={url.href} target="_blank" rel="noopener noreferrer">{tracker} ({url.host})</a>)}
  </p>;
}
