// Lists the jobs of a job array or the runs of a cron job, one page at a time.
import type { JSX } from 'preact';

import { only } from './api';
import { whole } from './format';
import { JobTable, stateOptions, states } from './jobs';
import { oneJob, useLive } from './live';
import { rowFields } from './model';
import { Choice, Missing } from './parts';
import { choose, chosen } from './route';
import type { Job, Jobs } from './types';

const pageSize = 25;

// ListJobs cannot filter by parent. An array's jobs directly follow the array in submission order,
// but other jobs with a similar name may lie between the runs of a cron job.
const cronScanLimit = 200;

function listPath(parent: Job, cursor: string): string {
  const query = new URLSearchParams({ all: 'true', brief: 'true', name: parent.spec.name });
  if (parent.spec.cron) {
    query.set('newest', 'true');
    query.set('limit', String(cronScanLimit));
    query.set('before', cursor);
  } else {
    query.set('limit', String(pageSize + 1));
    query.set('after', cursor || parent.id);
  }
  for (const state of states[chosen('state')] ?? []) query.append('state', `JOB_STATE_${state}`);
  return only(`/jobs?${query}`, ...rowFields);
}

export function ChildJobs({ parent }: { parent: Job }): JSX.Element {
  const cursor = chosen('cursor');
  const isCron = parent.spec.cron !== null;
  const { data, error } = useLive<Jobs>(listPath(parent, cursor), oneJob(parent.id));
  const listed = isCron ? data?.jobs.toReversed() ?? [] : data?.jobs ?? [];
  const children = listed.filter((view) => view.job.parent === parent.id);
  const last = listed.at(-1)?.job;
  let next = '';
  if (children.length > pageSize) next = children[pageSize - 1]?.job.id ?? '';
  else if (isCron && data?.more && last && Number(last.submitted_ms) > Number(parent.submitted_ms)) next = last.id;
  const title = isCron ? 'Runs' : 'Array jobs';
  return <section>
    <h2>{title} <span class="faint">{whole(parent.copies)} total</span></h2>
    <div class="filters"><Choice name="state" label="State" options={stateOptions} /></div>
    {!data ? <Missing error={error} what="jobs" />
      : children.length === 0 ? <p class="faint">No {title.toLowerCase()} found.</p>
        : <JobTable jobs={children.slice(0, pageSize)} caption={title} />}
    {(cursor || next) && <p class="more">
      {cursor && <a href={choose({ cursor: '' })}>First page</a>}
      {next && <a href={choose({ cursor: next })}>Next page</a>}
    </p>}
  </section>;
}
