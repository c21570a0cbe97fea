// Shows the artifact versions that a service's ready replicas serve, and the jobs that made them.
import type { JSX } from 'preact';

import { only } from './api';
import { type Artifacts, acceptsRequests, artifactAPIPath, artifactURL, servedVersions, versionName } from './artifact_model';
import { Origin } from './artifact_parts';
import { oneJob, useLive } from './live';
import { Text } from './parts';
import type { ArtifactRef, JobView, Jobs } from './types';

function ServedVersion({ served, queue }: { served: ArtifactRef; queue: string }): JSX.Element {
  const { data } = useLive<Artifacts>(artifactAPIPath(served.name, queue), () => false); // a version's origin never changes
  const version = data?.artifacts[0]?.versions.find((v) => v.version === served.version);
  return <p class="note served">
    Serving <a href={artifactURL(served.name, queue)}><b><Text of={versionName(served)} /></b></a>
    {version && <> from <Origin version={version} /></>}
  </p>;
}

export function ServedVersions({ view }: { view: JobView }): JSX.Element {
  // Replicas with the same revision and weights serve the same versions, so one of them is enough.
  const samples = new Map<string, string>();
  for (const { job_id, status } of view.replicas) {
    if (acceptsRequests(status)) samples.set(`${status?.revision} ${status?.weights?.loaded?.content?.version}`, job_id);
  }
  const query = new URLSearchParams([...samples.values()].map((id) => ['jobs', id]));
  const request = only(`/jobs?brief=true&${query}`, 'jobs.job.replica', 'jobs.job.spec.roles.inputs');
  const { data } = useLive<Jobs>(samples.size > 0 ? request : null, oneJob(view.job.id));
  const refs = data?.jobs.flatMap((replica) => servedVersions(replica.job));
  const byName = new Map(refs?.map((ref) => [versionName(ref), ref]));
  return <>{[...byName].map(([name, ref]) => <ServedVersion key={name} served={ref} queue={view.job.spec.queue} />)}</>;
}
