// The API's messages for artifacts, and the relations between artifact versions and jobs.
import { path } from './api';
import { isReplica, isService } from './model';
import type { ArtifactRef, Job, ReplicaStatus } from './types';

export interface ArtifactVersion {
  version: string;
  size_bytes: string;
  files: number;
  source: string;
  user: string;
  created_ms: string;
  node_ids: string[];
  pin: { reason: string } | null;
  job_id: string;
}

export interface ArtifactView {
  artifact: { name: string; owner: string; queue: string; tags: { name: string; version: string }[] };
  /** Newest first. */
  versions: ArtifactVersion[];
}

export interface Artifacts { artifacts: ArtifactView[]; more: boolean }

/** A job or a service that reads a version. isServing is true if a ready replica has the version. */
export interface Consumer { job: Job; isServing: boolean }

export const versionName = (ref: ArtifactRef): string => `${ref.name}@${ref.version}`;

/** Returns the URL of an artifact's page. The page reads the artifact on behalf of queue. */
export function artifactURL(name: string, queue: string): string {
  const query = queue && queue !== 'default' ? `?queue=${path(queue)}` : '';
  return `/artifacts/${path(name)}${query}`;
}

export const artifactAPIPath = (name: string, queue: string): string => `/artifacts?${new URLSearchParams({ name, as_queue: queue })}`;

/** Returns the ID of the job that made a version as an output or as a checkpoint, or "". */
export const producerOf = (version: ArtifactVersion): string => version.job_id || (/^checkpoint ([\w-]+)@\d+$/.exec(version.source)?.[1] ?? '');

export const acceptsRequests = (status: ReplicaStatus | null | undefined): boolean => !!status?.ready && !Number(status.retire_ms);

/** Returns a job's inputs, except for its code and its environment. */
export function dataInputs(job: Job): ArtifactRef[] {
  const inputs = job.spec.roles.flatMap((role) => role.inputs ?? []);
  const data = inputs.filter((input) => input.use === 'INPUT_USE_UNSPECIFIED' && !input.path.startsWith('.llmos-'));
  return data.map((input) => input.artifact);
}

/** Returns the weights that a replica has loaded, or else the replica's data inputs. */
export function servedVersions(replica: Job): ArtifactRef[] {
  const loaded = replica.replica?.weights?.loaded?.content;
  return loaded ? [loaded] : dataInputs(replica);
}

/** Groups jobs by the name of each version that they read. Services come first, and stand for their replicas. */
export function consumersByVersion(jobs: Job[]): Map<string, Map<string, Consumer>> {
  const consumers = new Map<string, Map<string, Consumer>>();
  const add = (refs: ArtifactRef[], consumer: Consumer): void => {
    for (const name of refs.map(versionName)) {
      const byID = consumers.get(name) ?? new Map<string, Consumer>();
      if (!byID.has(consumer.job.id)) byID.set(consumer.job.id, consumer);
      consumers.set(name, byID);
    }
  };
  const parents = jobs.filter((job) => !isReplica(job));
  const services = new Map(parents.filter((job) => isService(job.spec)).map((job) => [job.id, job]));
  for (const replica of jobs) {
    const service = services.get(replica.parent);
    if (service && acceptsRequests(replica.replica)) add(servedVersions(replica), { job: service, isServing: true });
  }
  for (const job of [...services.values(), ...parents]) add(dataInputs(job), { job, isServing: false });
  return consumers;
}
