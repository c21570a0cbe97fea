// Parts of a service's page: traffic charts, replica logs and the rollback button.
import type { JSX } from 'preact';

import { change, path } from './api';
import { Figure } from './curves';
import type { Curve } from './job_curves';
import { oneJob, useLive } from './live';
import { LogTail } from './logs';
import { tasksOf } from './model';
import { Choice, Text, propose, quoted } from './parts';
import { chosen } from './route';
import type { JobView, SeriesAnswer } from './types';

const requestRate = 'traffic.requests_per_s';
const latency = 'traffic.first_byte_ms';

/** Returns both charts on the request rate's time axis. The latency has gaps where no request finished. */
function trafficCurves({ from_ms, series }: SeriesAnswer): Curve[] {
  const at = series.find((s) => s.name === requestRate)?.at_s ?? [];
  if (at.length === 0) return [];
  return [requestRate, latency].map((name) => {
    const found = series.find((s) => s.name === name);
    const values = new Map(found?.at_s.map((time, i) => [time, found.value[i]]));
    return { name, unit: found?.unit ?? '', from: Number(from_ms), at, value: at.map((time) => values.get(time) ?? null), least: [], most: [], traffic: true };
  });
}

export function TrafficCharts({ id }: { id: string }): JSX.Element {
  const { data, error } = useLive<SeriesAnswer>(`/jobs/${path(id)}/series?names=${requestRate},${latency}`, oneJob(id));
  const curves = data ? trafficCurves(data) : [];
  return <section>
    <h2>Traffic <span class="faint">last 30 minutes, in 5-second intervals</span></h2>
    {error ? <p class="faint">Cannot load the traffic charts: <Text of={error.message} /></p>
      : data && curves.length === 0 && <p class="faint">No requests recorded. The history restarts when the cluster elects a new leader.</p>}
    <div class="curves">{curves.map((curve) => <Figure key={curve.name} curve={curve} />)}</div>
  </section>;
}

export function ReplicaLogs({ view }: { view: JobView }): JSX.Element | null {
  const ids = view.replicas.filter((replica) => Number(replica.epoch) > 0).map((replica) => replica.job_id);
  const id = ids.find((candidate) => candidate === chosen('replica')) ?? ids[0];
  if (id === undefined) return null;
  return <section class="tail">
    <h2>Logs</h2>
    <div class="filters">
      <Choice name="replica" label="Replica" options={ids.map((option, i) => [i === 0 ? '' : option, option])} />
      <a href={`/jobs/${path(id)}/logs`}>Search or download the log</a>
    </div>
    <LogTail key={id} id={id} ranks={tasksOf(view.job.spec)} />
  </section>;
}

/** Rolls the service back after a confirmation. */
export function RollbackButton({ view }: { view: JobView }): JSX.Element {
  const { id, serving } = view.job;
  const previous = serving?.previous;
  if (!serving || !previous || view.env_hidden) {
    const reason = previous ? "Only the service's owner and operators can roll back this service." : 'The service has no previous revision.';
    return <button type="button" disabled title={reason}>Roll back</button>;
  }
  const confirm = (): void => {
    const request = { request_id: crypto.randomUUID(), stop_first: false };
    propose({
      title: `Roll back ${id}?`, verb: 'Roll back', line: `llmos rollback ${quoted(id)}`,
      ends: <>
        <p>The service returns from revision {serving.revision} to the configuration of revision {serving.previous_revision}. In-flight requests finish before a replica stops.</p>
        <label>
          <input type="checkbox" onChange={(e) => { request.stop_first = e.currentTarget.checked; }} />
          {' '}Stop first: accept downtime or fewer replicas if the cluster has no capacity for another replica
        </label>
      </>,
      run: () => change(`/jobs/${path(id)}:rollback`, request),
    });
  };
  return <button type="button" onClick={confirm}>Roll back</button>;
}
