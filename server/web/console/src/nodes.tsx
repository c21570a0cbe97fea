// Nodes: which GPU is free, held but idle, or ill?
import type { JSX } from 'preact';
import { useMemo } from 'preact/hooks';

import { change, only as part, path, type Refused } from './api';
import { bytes, capitalize, count, moment, value, whole, word } from './format';
import { anyNode, status, useLive } from './live';
import { devicesOf, holderFields, nodeFields, nodeState, type DeviceLook } from './model';
import { Bar, Choice, Command, Filter, Missing, Moment, State, Text, mayChange, propose, quoted } from './parts';
import { choose, chosen } from './route';
import type { NodeView } from './types';
import { Message } from './users';

const page = 100;
const holdersMost = 100; // nodes whose devices say by whom they are held

const words: Record<DeviceLook['state'], string> = { free: 'free', held: 'allocated', idle: 'allocated but idle', ill: 'unhealthy', away: 'unavailable' };

function deviceTitle(d: DeviceLook): string {
  const by = d.jobs.length > 0 ? ` (${d.jobs.map((j) => j.id).join(', ')})` : '';
  return [`GPU ${d.device.index}: ${words[d.state]}${by}`, d.percent >= 0 ? `${d.percent}% utilization` : '', d.celsius > 0 ? `${d.celsius} °C` : '', d.device.reason].filter(Boolean).join(', ');
}

function Squares({ devices }: { devices: DeviceLook[] }): JSX.Element {
  const sums = new Map<string, number>();
  for (const d of devices) sums.set(words[d.state], (sums.get(words[d.state]) ?? 0) + 1);
  return <span class="devices" role="img" aria-label={[...sums].map(([w, n]) => `${n} ${w}`).join(', ') || 'No GPUs'}>
    {devices.map((d) => <i key={d.device.id} class={d.state} title={deviceTitle(d)} />)}</span>;
}

export function proposeDrain(view: NodeView): void {
  const { node } = view;
  const undo = !!node.drain;
  propose({ title: undo ? `Undo the drain of ${node.name}?` : `Drain ${node.name}?`, verb: undo ? 'Undo drain' : 'Drain node',
    ends: <p>{undo ? 'The node accepts new tasks again immediately.' : `The node stops accepting new tasks. ${view.tasks > 0 ? `Its ${count(view.tasks, 'running task')} will continue.` : 'No tasks are running on the node.'}`}</p>,
    line: `llmos drain ${quoted(node.name)}${undo ? ' --undo' : ''}`,
    run: () => change(`/nodes/${path(node.id)}:drain`, { undo, reason: undo ? '' : 'from the console' }) });
}

function proposeRepair(view: NodeView, d: DeviceLook): void {
  const { node } = view;
  propose({ title: `Mark GPU ${d.device.index} on ${node.name} as repaired?`, verb: 'Mark as repaired',
    ends: <p>This clears the GPU's recorded failures, so that the GPU accepts new tasks again.{d.device.reason && <> Recorded failure: <Text of={d.device.reason} /></>}</p>,
    line: `llmos repair ${quoted(node.name)} ${d.device.index}`, run: () => change(`/nodes/${path(node.id)}:repair`, { device_id: d.device.id }) });
}

/** Why a node is not as it should be, in one sentence. */
function trouble(view: NodeView): string {
  const { node } = view;
  if (node.drain) return `drained${node.drain.reason ? `: ${node.drain.reason}` : ''}${Number(node.drain.stop_at_ms) ? `; running tasks will be stopped at ${moment(node.drain.stop_at_ms)}` : ''}`;
  if (node.state !== 'NODE_STATE_READY') return `${nodeState(view)} since ${moment(node.state_since_ms)}`;
  return node.unfit || node.unreached;
}

/** What ails the devices of a node, the first of them by its reason. */
function illness(devices: DeviceLook[]): string {
  const ill = devices.filter((d) => d.state === 'ill');
  const [first] = ill;
  return first ? `GPU ${first.device.index}: ${first.device.reason || word(first.device.health, 'DEVICE_HEALTH_')}${ill.length > 1 ? `, and ${count(ill.length - 1, 'other unhealthy GPU')}` : ''}` : '';
}

const models = (view: NodeView): string => [...new Set(view.node.devices.map((d) => d.model))].join(', ');

/** All nodes: sums and what needs a hand are of all, and a page of them is shown. */
function useNodes(): { error: Refused | null; all: Look[] | null; sums: Record<DeviceLook['state'], number> } {
  const total = status.value?.nodes_total ?? -1; // how much is asked for depends on it
  const { data, error } = useLive<{ nodes: NodeView[] }>(total < 0 ? null : part('/nodes?detail=true', ...nodeFields, ...(total <= holdersMost ? [holderFields] : [])), anyNode);
  return useMemo(() => {
    const sums = { free: 0, held: 0, idle: 0, ill: 0, away: 0 };
    const all = data && data.nodes.map((view) => {
      const devices = devicesOf(view);
      for (const d of devices) sums[d.state]++;
      return { view, devices, said: trouble(view) || illness(devices), out: ['lost', 'unreachable'].includes(nodeState(view)) || devices.some((d) => d.state === 'ill') };
    });
    return { error, all, sums };
  }, [data, error]);
}

interface Look { view: NodeView; devices: DeviceLook[]; said: string; out: boolean }

const order = (n: Look): number => (n.out ? 0 : n.said ? 1 : 2); // what needs a hand comes first
const byName = new Intl.Collator('en', { numeric: true }).compare;

export function NodesPage(): JSX.Element {
  const { error, all: known, sums } = useNodes();
  const name = chosen('name').toLowerCase();
  const only = chosen('state');
  const all = known ?? [];
  const total = Object.values(sums).reduce((a, b) => a + b, 0);
  const shown = all.filter(({ view, devices, said }) => (!name || view.node.name.toLowerCase().includes(name) || models(view).toLowerCase().includes(name))
    && (!only || (only === 'trouble' ? said !== '' : devices.some((d) => d.state === only))))
    .sort((a, b) => order(a) - order(b) || byName(a.view.node.name, b.view.node.name));
  const from = Number(chosen('from')) || 0;
  return <main>
    <h1>Nodes</h1>
    {total > 0 && <div class="room">
      <span><b>{whole(sums.free)}</b> of {count(total, 'GPU')} free</span>
      <Bar part={(sums.held + sums.idle) / total} label={`${sums.held + sums.idle} of ${total} GPUs allocated`} />
      <span class="legend"><i class="held" /> {whole(sums.held)} {words.held}</span><span class="legend"><i class="idle" /> {whole(sums.idle)} {words.idle}</span>
      <span class="legend"><i class="free" /> {whole(sums.free)} free</span>
      {sums.away > 0 && <span class="legend"><i class="away" /> {whole(sums.away)} {words.away}</span>}
      <span class={`legend ${sums.ill ? 'bad-text' : ''}`}><i class="ill" /> {whole(sums.ill)} {words.ill}</span>
    </div>}
    <div class="filters"><Filter name="name" label="Filter by name or GPU model" />
      <Choice name="state" label="Node condition" options={[['', 'All nodes'], ['trouble', 'Nodes with problems'], ['free', 'Nodes with free GPUs'], ['idle', 'Nodes with idle GPUs'], ['ill', 'Nodes with unhealthy GPUs']]} /></div>
    {!known ? <Missing error={error} what="nodes" /> : shown.length === 0 ? <div class="empty">{all.length > 0 ? <p>No nodes match the filters. <a href="/nodes">Clear filters</a></p>
      : <><p>No nodes have joined the cluster yet.</p><p class="faint">To add a node, run this command on a GPU host: <code>llmos agent --join SERVER</code></p></>}</div>
      : <table class="list">
        <thead><tr><th scope="col">State</th><th scope="col">Node</th><th scope="col">GPUs</th><th scope="col" class="number some">CPU allocated</th><th scope="col" class="number some">Memory allocated</th><th scope="col" class="number">Tasks</th></tr></thead>
        <tbody>{shown.slice(from, from + page).map(({ view, devices, said, out }) => <tr key={view.node.id} class={out ? 'bad' : said ? 'warn' : ''}>
          <td><State name={nodeState(view)} /></td>
          <td class="wide"><a class="row" href={`/nodes/${path(view.node.name)}`}><Text of={view.node.name} /></a><div class="why"><Text of={said || models(view)} /></div></td>
          <td><Squares devices={devices} /></td>
          <td class="number some">{view.account ? `${value(Number(view.account.cpu_allocated) / 1000)} of ${value(Number(view.account.cpu_capacity) / 1000)}` : '–'}</td>
          <td class="number some">{view.account ? `${bytes(view.account.memory_allocated)} of ${bytes(view.account.memory_capacity)}` : '–'}</td>
          <td class="number" data-label="tasks">{view.tasks}</td>
        </tr>)}</tbody>
      </table>}
    {shown.length > from + page && <p class="more"><a href={choose({ from: String(from + page) })}>Next page ({count(shown.length, 'node')} in total)</a></p>}
    {from > 0 && <p class="more"><a href={choose({ from: '' })}>First page</a></p>}
  </main>;
}

export function NodePage({ id }: { id: string }): JSX.Element {
  const { data, error } = useLive<{ nodes: NodeView[] }>(`/nodes?detail=true&node=${path(id)}`, anyNode);
  const view = data?.nodes[0];
  if (!view) return <main><p class="crumbs"><a href="/nodes">Nodes</a></p><h1><Text of={id} /></h1>{data ? <p>Node not found.</p> : <Missing error={error} what="the node" />}</main>;
  const { node } = view;
  const said = trouble(view);
  return <main>
    <p class="crumbs"><a href="/nodes">Nodes</a></p>
    <div class="head"><h1><Text of={node.name} /> <State name={nodeState(view)} /></h1>
      {mayChange() && <div class="actions"><button type="button" onClick={() => proposeDrain(view)}>{node.drain ? 'Undo drain' : 'Drain'}</button></div>}</div>
    {said && <div class={`note ${node.state === 'NODE_STATE_READY' ? 'warn' : 'bad'}`}><p class="lead"><Text of={said} /></p></div>}
    <section><h2>GPUs</h2>
      {node.devices.length === 0 ? <p class="faint">This node has no GPUs.</p> : <table class="list"><thead><tr><th scope="col" class="number">GPU</th><th scope="col">State</th><th scope="col">Allocated to</th><th scope="col" class="number">Utilization</th><th scope="col" class="number some">Memory used</th><th scope="col" class="number some">Temperature</th><th scope="col" class="some">Model</th></tr></thead>
        <tbody>{devicesOf(view).map((d) => <tr key={d.device.id} class={d.state === 'ill' ? 'bad' : ''}>
          <td class="number">{d.device.index}</td>
          <td><span class="legend"><i class={d.state} /> {words[d.state]}</span>{d.device.reason && <div class="why"><Text of={d.device.reason} /></div>}
            {d.state === 'ill' && mayChange() && <button type="button" class="small" onClick={() => proposeRepair(view, d)}>Mark as repaired</button>}</td>
          <td>{d.jobs.map((j) => <div key={`${j.id}.${j.rank}`}><a href={`/jobs/${path(j.id)}?rank=${j.rank}`}><Text of={j.id} /></a> <span class="faint">rank {j.rank}</span></div>)}</td>
          <td class="number">{d.percent < 0 ? '–' : `${d.percent}%`}</td><td class="number some">{d.usedBytes < 0 ? '–' : bytes(d.usedBytes)}</td>
          <td class="number some">{d.celsius <= 0 ? '–' : `${d.celsius} °C`}</td><td class="some"><Text of={d.device.model} /></td></tr>)}</tbody></table>}
    </section>
    <section><h2>Host</h2><dl class="facts">
      {([['Tasks', String(view.tasks)], ['CPU', `${value(Number(node.cpu_milli) / 1000)} cores, ${node.cpu_model}`], ['Memory', bytes(node.memory_bytes)], ['Operating system', node.os], ['Address', node.addr],
        ['Task sandbox', view.sandbox_problem ? `No: ${view.sandbox_problem}. To see the fix, run llmos security check.` : 'Yes'],
        ...Object.entries(node.labels)] as [string, string][]).map(([k, v]) => <div key={k}><dt><Text of={k} /></dt><dd><Text of={v} /></dd></div>)}
      <div><dt>{capitalize(nodeState(view))} since</dt><dd><Moment ms={node.drain?.since_ms ?? node.state_since_ms} /></dd></div></dl></section>
    {view.events.length > 0 && <section><h2>Events</h2><ol class="events">{[...view.events].reverse().slice(0, 50).map((e) => <li key={`${e.index}.${e.message}`}><Moment ms={e.time_ms} seconds /> <Message of={e.message} /></li>)}</ol></section>}
    <section class="byhand"><h2>CLI commands</h2><Command line={`llmos nodes ${quoted(node.name)}`} /></section>
  </main>;
}
