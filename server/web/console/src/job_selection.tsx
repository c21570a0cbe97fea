// Selects jobs in the job list for a comparison. The selection is stored in the URL.
import type { JSX } from 'preact';

import { count, plain } from './format';
import { isService } from './model';
import { choose, chosen, go } from './route';
import type { Job } from './types';

const maxSelectedJobs = 100; // the limit of ListRuns

const selectedIDs = (): string[] => chosen('select').split(',').filter(Boolean);

export function SelectJob({ job }: { job: Job }): JSX.Element | null {
  if (isService(job.spec) || job.spec.cron) return null;
  const ids = selectedIDs();
  const selected = ids.includes(job.id);
  const toggle = (): void => go(choose({ select: (selected ? ids.filter((id) => id !== job.id) : [...ids, job.id]).join() }), true);
  return <input type="checkbox" aria-label={`Select ${plain(job.id)}`} checked={selected} disabled={!selected && ids.length >= maxSelectedJobs} onChange={toggle} />;
}

export function CompareButton(): JSX.Element {
  const ids = selectedIDs();
  if (ids.length === 0) return <button type="button" disabled>Select jobs to compare</button>;
  return <>
    <a class="button main" href={`/compare?jobs=${ids.map(encodeURIComponent).join()}`}>Compare {count(ids.length, 'job')}</a>
    <button type="button" onClick={() => go(choose({ select: '' }), true)}>Clear selection</button>
  </>;
}
