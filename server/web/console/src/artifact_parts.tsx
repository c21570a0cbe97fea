// The parts that the artifact pages and the service page share.
import type { JSX } from 'preact';

import { only, path } from './api';
import { type ArtifactVersion, type Consumer, consumersByVersion, producerOf } from './artifact_model';
import { whole } from './format';
import { allJobPages } from './job_pages';
import { type Live, anyJob, slowly, useLive } from './live';
import { ended, isService, stateOf } from './model';
import { Text } from './parts';
import type { Jobs } from './types';

export const maxFinishedJobs = 1000;
const maxShownConsumers = 5;

const consumerFields = ['id', 'state', 'parent', 'replica', 'spec.kind', 'spec.service.engine', 'spec.roles.inputs'].map((name) => `jobs.job.${name}`);
const jobsPath = (filter: string): string => only(`/jobs?newest=true&brief=true&gathered=true${filter}`, 'more', ...consumerFields);
const finishedFilter = `&state=succeeded&state=failed&state=cancelled&limit=${maxFinishedJobs}`;

/** Returns the consumers of each version among all unfinished jobs and the newest finished jobs. */
export function useConsumers(): Live<Map<string, Map<string, Consumer>>> {
  const unfinished = useLive<Jobs>(jobsPath(''), anyJob, allJobPages);
  const finished = useLive<Jobs>(jobsPath(finishedFilter), slowly);
  const error = unfinished.error ?? finished.error;
  if (!unfinished.data || !finished.data) return { data: null, error };
  const jobs = [...finished.data.jobs, ...unfinished.data.jobs].map((view) => view.job);
  return { data: consumersByVersion(jobs.toReversed()), error };
}

function consumerState({ job, isServing }: Consumer): string {
  if (isServing) return 'serving';
  return isService(job.spec) && !ended(job) ? 'not serving' : stateOf(job);
}

export function Consumers({ list }: { list: Consumer[] }): JSX.Element {
  if (list.length === 0) return <>–</>;
  const rows = list.map((consumer) => <div key={consumer.job.id}>
    <a href={`/jobs/${path(consumer.job.id)}`}><Text of={consumer.job.id} /></a> <span class="faint">{consumerState(consumer)}</span>
  </div>);
  const rest = rows.splice(maxShownConsumers);
  return <>{rows}{rest.length > 0 && <details><summary>{whole(rest.length)} more</summary>{rest}</details>}</>;
}

export const Tags = ({ names }: { names: string[] }): JSX.Element => <>{names.map((name) => <span key={name} class="tag"><Text of={name} /></span>)}</>;

/** Links to the job that made a version, or shows the source of a pushed or imported version. */
export function Origin({ version }: { version: ArtifactVersion }): JSX.Element {
  const job = producerOf(version);
  if (job) return <a href={`/jobs/${path(job)}`}><Text of={version.job_id || version.source} /></a>;
  return <Text of={version.source.replace(/^import /, '') || 'an upload'} />;
}

export function Copies({ version }: { version: ArtifactVersion }): JSX.Element {
  const stored = version.node_ids.length;
  return stored > 0 ? <>{stored}</> : <b class="bad-text">none</b>;
}
