// The ranks of a job: a square for each, and a row for those that matter.
import type { JSX } from 'preact';

import { path } from './api';
import { bytes, count, whole } from './format';
import { isDiverged } from './health';
import { stateOf, taskState, tone } from './model';
import { State, Text, mayChange } from './parts';
import { choose, chosen, go } from './route';
import type { JobView, Progress, Task } from './types';
import { Message } from './users';

const rowsMost = 16; // beyond it the squares say enough
const wellMost = 8; // of those that are as they should be, where not all have a row

export function Ranks({ view, names }: { view: JobView; names: Map<string, string> }): JSX.Element {
  const said = new Map(view.progress.map((p): [number, Progress] => [p.rank, p]));
  const all = view.stalls.some((s) => s.rank < 0);
  const stalled = new Set(view.stalls.map((s) => s.rank));
  const diverged = (t: Task): boolean => isDiverged(view.problem) && view.problem?.rank === t.rank && tone(taskState(t)) !== 'bad';
  const look = (t: Task): string => (diverged(t) ? 'diverged' : taskState(t) === 'running' && (all || stalled.has(t.rank)) ? 'stalled' : taskState(t));
  const sums = new Map<string, number>();
  for (const t of view.tasks) sums.set(look(t), (sums.get(look(t)) ?? 0) + 1);
  const summary = [...sums].map(([state, n]) => `${whole(n)} ${state}`).join(', ');
  const wanted = chosen('rank') === '' ? -1 : Number(chosen('rank'));
  const weight = (t: Task): number => (t.rank === wanted ? 0 : ['failed', 'lost', 'diverged'].includes(look(t)) ? 1 : look(t) === 'stalled' ? 2 : 3);
  const rows = [...view.tasks].sort((a, b) => weight(a) - weight(b) || a.rank - b.rank)
    .filter((t, i) => view.tasks.length <= rowsMost || weight(t) < 3 || i < wellMost).slice(0, rowsMost);
  const pick = (e: MouseEvent): void => {
    const rank = (e.target as HTMLElement).dataset['rank'];
    if (rank !== undefined) go(choose({ rank: rank === chosen('rank') ? '' : rank }), true);
  };
  const live = stateOf(view.job) === 'running';
  return <section>
    <h2>Ranks <span class="faint">{summary}</span></h2>
    {view.tasks.length > 1 && <div class={`squares ${view.tasks.length > 200 ? 'many' : ''}`} role="img" aria-label={`${count(view.tasks.length, 'rank')}: ${summary}`} onClick={pick}>
      {view.tasks.map((t) => <i key={t.rank} data-rank={t.rank} class={`${tone(look(t))} ${t.rank === wanted ? 'chosen' : ''}`} title={`Rank ${t.rank}: ${look(t)} on ${names.get(t.node_id) ?? t.node_id}`} />)}
    </div>}
    {view.tasks.length > rowsMost && <p class="pick"><label>Rank <input type="number" min={0} max={view.tasks.length - 1} value={wanted < 0 ? '' : wanted} onChange={(e) => go(choose({ rank: e.currentTarget.value }), true)} /></label>
      <span class="faint"> of {whole(view.tasks.length)}. The table lists failed and stalled ranks first.</span></p>}
    <table class="list ranks">
      <thead><tr><th scope="col" class="number">Rank</th><th scope="col">State</th><th scope="col">Node</th><th scope="col" class="number">Step</th><th scope="col" class="number some">GPU utilization</th><th scope="col" class="number some">Memory</th><th scope="col"><span class="hidden">Actions</span></th></tr></thead>
      <tbody>{rows.map((t) => {
        const p = said.get(t.rank);
        const use = p?.sample?.gpu_percent ?? -1;
        return <tr key={t.rank} class={t.rank === wanted ? 'chosen' : ''}>
          <td class="number">{view.tasks.length > 1 ? <a href={choose({ rank: String(t.rank) })} aria-label={`Metrics for rank ${t.rank}`}>{t.rank}</a> : t.rank}</td>
          <td><State name={look(t)} />{t.reason && <div class="why"><Message of={t.reason} /></div>}{p?.warning && <div class="why"><Text of={p.warning} /></div>}</td>
          <td><a href={`/nodes/${path(names.get(t.node_id) ?? t.node_id)}`}><Text of={names.get(t.node_id) ?? t.node_id} /></a></td>
          <td class="number">{p && Number(p.step) > 0 ? whole(Number(p.step)) : '–'}</td>
          <td class="number some">{use < 0 ? '–' : `${use}%`}</td>
          <td class="number some">{p?.sample ? bytes(p.sample.memory_bytes) : '–'}</td>
          <td class="number"><a href={`/jobs/${path(view.job.id)}/logs?rank=${t.rank}`} aria-label={`Logs of rank ${t.rank}`}>Logs</a>
            {live && mayChange() && <> <a href={`/shell/${path(view.job.id)}?rank=${t.rank}`} target="_blank" rel="noopener" aria-label={`Shell in rank ${t.rank}`}>Shell</a></>}</td>
        </tr>;
      })}</tbody>
    </table>
  </section>;
}
