// Services: does my model answer, and how fast?
import type { JSX, TargetedInputEvent } from 'preact';
import { useState } from 'preact/hooks';

import { change, only, path } from './api';
import { count, value, whole, word } from './format';
import { allJobPages } from './job_pages';
import { anyJob, status, useLive } from './live';
import { ended, gpusText, isService, rolloutText, ownerOf, rowFields, stateOf, weightsText } from './model';
import { Command, Filter, Missing, State, Text, propose, quoted } from './parts';
import { chosen } from './route';
import { ServedVersions } from './served_versions';
import { ReplicaLogs, TrafficCharts } from './service_details';
import type { JobView, Jobs } from './types';
import { Message } from './users';

const listed = 1000;
const replicasMost = 10_000;

/** How a service stands, in a word: its replicas are what matters. */
export function standing(view: JobView): string {
  const state = stateOf(view.job);
  const wanted = view.job.serving?.replicas ?? 0;
  if (ended(view.job) || state === 'stopping') return state;
  if (wanted === 0) return 'scaled to zero';
  return (view.service?.ready ?? 0) > 0 ? 'ready' : 'pending';
}

/** The button that changes how many replicas a service has. */
export function Scale({ view }: { view: JobView }): JSX.Element {
  const { id, spec } = view.job;
  const open = (): void => {
    const wish = { low: spec.service?.replicas_min ?? 1, high: spec.service?.replicas_max ?? 1 };
    const ask = (): void => propose({
      title: `Scale ${id}`, verb: 'Scale', line: `llmos scale ${quoted(id)} ${wish.low === wish.high ? wish.low : `${wish.low}..${wish.high}`}`,
      ends: <Counts wish={wish} changed={ask} />,
      run: () => change(`/jobs/${path(id)}:scale`, { replicas_min: wish.low, replicas_max: Math.max(wish.low, wish.high) }),
    });
    ask();
  };
  return <button type="button" onClick={open}>Scale</button>;
}

function Counts({ wish, changed }: { wish: { low: number; high: number }; changed: () => void }): JSX.Element {
  const [, again] = useState(0);
  const set = (name: 'low' | 'high') => (e: TargetedInputEvent<HTMLInputElement>): void => {
    wish[name] = Math.min(replicasMost, Math.max(0, Math.floor(Number(e.currentTarget.value))));
    again((n) => n + 1);
    changed();
  };
  return <><p class="pair"><label>Minimum replicas <input type="number" min={0} max={replicasMost} value={wish.low} onInput={set('low')} /></label> <label>Maximum replicas <input type="number" min={1} max={replicasMost} value={wish.high} onInput={set('high')} /></label></p>
    <p class="faint">In-flight requests finish before a replica stops. With a minimum of 0, the service scales to zero when it receives no requests.</p></>;
}

const perSecond = (n: number): string => (n < 10 ? n.toFixed(1) : whole(n));

/** The line that tries a service. */
function tryLine(view: JobView, gateway: string, needsCA: boolean): string {
  const { spec } = view.job;
  const key = `${needsCA ? '--cacert llmos-ca.crt ' : ''}-H "Authorization: Bearer $API_KEY"`;
  if (!spec.service?.engine || spec.service.engine === 'none') return `curl ${key} ${gateway}/services/${spec.name}/`;
  const model = spec.service.models[0] || spec.name;
  return `curl ${key} ${gateway}/v1/chat/completions -H 'Content-Type: application/json' -d '${JSON.stringify({ model, messages: [{ role: 'user', content: 'Hello' }] }).replaceAll("'", '')}'`;
}

/** What a service's own page shows of it beside what all jobs have. */
export function ServicePanel({ view, names }: { view: JobView; names: Map<string, string> }): JSX.Element {
  const gateway = status.value?.gateway_public_url || (status.value?.gateways[0] ?? '');
  const needsCA = !status.value?.gateway_public_url && gateway.startsWith('https://');
  const { service, job } = view;
  const wanted = job.serving?.replicas ?? 0;
  const figures: [string, string, boolean][] = service ? [
    ['Replicas ready', `${service.ready} of ${wanted}`, service.ready < wanted], ['Requests per second', perSecond(service.requests_per_s), false], ['Tokens per second', perSecond(service.tokens_per_s), false],
    ['In-flight requests', whole(service.outstanding), false], ['Queued requests', whole(service.waiting), service.waiting > 0], ['Error rate (last minute)', `${(service.failed_share * 100).toFixed(1)}%`, service.failed_share > 0.01]] : [];
  return <>
    <ServedVersions view={view} />
    <div class="figures">{figures.map(([name, text, bad]) => <div key={name} class={bad ? 'warn-text' : ''}><b>{text}</b> {name}</div>)}</div>
    <p class="faint sentence"><Message of={[weightsText(job), job.serving?.rollout === 'ROLLOUT_STATE_DONE' ? '' : job.serving?.reason, service?.next].filter(Boolean).join('; ')} /></p>
    {!ended(job) && <TrafficCharts id={job.id} />}
    {view.replicas.length > 0 && <section><h2>Replicas</h2><table class="list"><thead><tr><th scope="col">State</th><th scope="col">Replica</th><th scope="col">Node</th><th scope="col" class="number">Revision</th></tr></thead>
      <tbody>{view.replicas.map((r) => <tr key={r.job_id}><td><State name={r.status?.ready ? 'ready' : word(r.state, 'JOB_STATE_')} /></td>
        <td class="wide"><a class="row" href={`/jobs/${path(r.job_id)}`}><Text of={r.job_id} /></a>{r.reason && <div class="why"><Text of={r.reason} /></div>}</td>
        <td><Text of={r.node_ids.map((n) => names.get(n) ?? n).join(', ')} /></td><td class="number">{r.status?.revision}</td></tr>)}</tbody></table></section>}
    <ReplicaLogs view={view} />
    {gateway && !ended(job) && !ownerOf(job) && <section class="example"><h2>Send a request</h2>
      <p>Requests require an API key. Create a key with the CLI:</p>
      <Command line={`export API_KEY=$(llmos key create -q --queue ${quoted(job.spec.queue || 'default')})`} />
      {needsCA && <><p>Save the cluster's CA certificate:</p><Command line="llmos key ca > llmos-ca.crt" /></>}
      <p>Then send a request to the gateway:</p>
      <Command line={tryLine(view, gateway, needsCA)} />
    </section>}
  </>;
}

export function ServicesPage(): JSX.Element {
  const { data, error } = useLive<Jobs>(only(`/jobs?newest=true&brief=true&gathered=true&state=running&state=stopping&limit=${listed}`, ...rowFields), anyJob, allJobPages);
  const name = chosen('name');
  const all = (data?.jobs ?? []).filter((v) => isService(v.job.spec) && !v.job.parent).reverse();
  const shown = all.filter((v) => v.job.id.includes(name) || v.job.spec.service?.models.some((m) => m.includes(name)));
  return <main>
    <h1>Services</h1>
    {all.length > 0 && <div class="filters"><Filter name="name" label="Filter by name or model" /></div>}
    {!data ? <Missing error={error} what="services" /> : shown.length === 0 ? <div class="empty">{all.length > 0 ? <p>No services match the filter. <a href="/services">Clear filter</a></p>
      : <><p>No services are running.</p><p class="faint">To deploy a service, run <code>llmos serve FILE</code> or <a href="/new?example=service">start from an example</a>.</p></>}</div>
      : <table class="list"><thead><tr><th scope="col">State</th><th scope="col">Service</th><th scope="col" class="number">Replicas ready</th><th scope="col" class="number">Requests/s</th><th scope="col" class="number some">Tokens/s</th><th scope="col" class="number">Queued</th><th scope="col" class="number some">Error rate</th><th scope="col" class="number some">GPUs per replica</th></tr></thead>
        <tbody>{shown.map((v) => {
          const s = v.service;
          const wanted = v.job.serving?.replicas ?? 0;
          const rolling = v.job.serving && !['ROLLOUT_STATE_DONE', 'ROLLOUT_STATE_UNSPECIFIED'].includes(v.job.serving.rollout);
          return <tr key={v.job.id} class={(s?.failed_share ?? 0) > 0.01 ? 'bad' : wanted > 0 && !s?.ready ? 'warn' : ''}>
            <td><State name={standing(v)} /></td>
            <td class="wide"><a class="row" href={`/jobs/${path(v.job.id)}`}><Text of={v.job.id} /></a><div class="why"><Text of={rolling ? `${rolloutText(v.job.serving?.rollout ?? '')} to revision ${v.job.serving?.revision}` : v.job.spec.service?.models.join(', ') || ''} /></div></td>
            <td class="number" data-label="ready">{s ? `${s.ready} of ${wanted}` : count(wanted, 'replica')}</td>
            <td class="number" data-label="requests/s">{s ? perSecond(s.requests_per_s) : '–'}</td><td class="number some">{s ? perSecond(s.tokens_per_s) : '–'}</td>
            <td class="number" data-label="queued">{s ? whole(s.waiting) : '–'}</td><td class="number some">{s ? `${value(s.failed_share * 100)}%` : '–'}</td><td class="number some">{gpusText(v)}</td></tr>;
        })}</tbody></table>}
  </main>;
}
