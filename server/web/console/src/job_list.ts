// Reads one page of the job list, in which running jobs precede pending jobs and finished jobs.
//
// ListJobs orders jobs only by submission. The list therefore reads one group of states after
// another, until the page is full. A cursor consists of a group and a job ID.
import { newer, only } from './api';
import { anyJob, type Live, useLive } from './live';
import { isReplica, rowFields } from './model';
import type { JobView, Jobs } from './types';

const pageSize = 100;

const stateGroups = [['RUNNING', 'STOPPING'], ['PENDING', 'SCHEDULED'], ['SUCCEEDED', 'FAILED', 'CANCELLED']];

export interface JobListPage {
  jobs: JobView[];
  /** The cursor of the next page, or "" on the last page. */
  next: string;
}

function parseCursor(cursor: string): { group: number; before: string } {
  const match = /^([0-2]):(.*)$/.exec(cursor);
  return match ? { group: Number(match[1]), before: match[2] ?? '' } : { group: 0, before: cursor };
}

function groupPath(filters: URLSearchParams, states: string[], limit: number, before: string): string {
  const query = new URLSearchParams(filters);
  query.set('newest', 'true');
  query.set('limit', String(limit));
  if (before) query.set('before', before);
  for (const state of states) query.append('state', `JOB_STATE_${state}`);
  return only(`/jobs?${query}`, ...rowFields);
}

/** Returns the page that follows a cursor. If states is undefined, the list has all states. */
export function useJobList(filters: URLSearchParams, states: string[] | undefined, cursor: string): Live<JobListPage> {
  const read: typeof newer<JobListPage> = async (_, lastTag, gone) => {
    const start = parseCursor(cursor);
    const rows = new Map<string, { view: JobView; group: number }>(); // a job can change groups between two requests
    const tags: string[] = [];
    let size = 0;
    let more = false;
    for (let group = start.group; group < stateGroups.length && !more; group++) {
      const wanted = stateGroups[group]?.filter((state) => !states || states.includes(state)) ?? [];
      if (wanted.length === 0) continue;
      const limit = pageSize + 1 - rows.size; // the extra job shows that another page exists
      const response = await newer<Jobs>(groupPath(filters, wanted, limit, group === start.group ? start.before : ''), '', gone);
      if (!response) continue;
      for (const view of response.data.jobs.filter((v) => !isReplica(v.job)).toReversed()) {
        rows.delete(view.job.id);
        rows.set(view.job.id, { view, group });
      }
      tags.push(response.tag);
      size += response.size;
      more = response.data.more || rows.size > pageSize;
    }
    const tag = tags.every(Boolean) ? tags.join() : '';
    if (tag && tag === lastTag) return null;
    const page = [...rows.values()].slice(0, pageSize);
    const last = page.at(-1);
    const next = more && last ? `${last.group}:${last.view.job.id}` : '';
    return { data: { jobs: page.map((row) => row.view), next }, tag, size };
  };
  return useLive(JSON.stringify([String(filters), states, cursor]), anyJob, read);
}
