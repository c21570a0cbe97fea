// Curves of what a job measures: its loss, its speed, its devices.
import type { JSX } from 'preact';
import { useEffect, useRef, useState } from 'preact/hooks';
import type uPlot from 'uplot';

import { Refused, call, path } from './api';
import { measured, moment, span } from './format';
import { findMetric } from './health';
import { front, isParent } from './model';
import { Text } from './parts';
import { choose, chosen } from './route';
import type { JobView, Series, SeriesAnswer } from './types';

const pointsMost = 500; // of a curve
const pointsLeast = 50;
const pointsOfAll = 2000; // the cluster answers for up to 64 ranks at once, so that each of many has fewer
const lookEvery = 5000; // at the series of a job that runs, and more seldom with many ranks
const keptMost = 2000; // values that a page remembers of a job, where the cluster keeps none

type Values = (number | null)[]; // null parts one attempt from the next

export interface Curve { name: string; unit: string; from: number; at: number[]; value: Values; least: Values; most: Values; traffic?: boolean }

const titles: Record<string, string> = { loss: 'Loss', tokens_per_s: 'Tokens per second', gpu: 'GPU utilization', gpu_memory: 'GPU memory', memory: 'Memory', cpu: 'CPU',
  'traffic.requests_per_s': 'Requests per second', 'traffic.first_byte_ms': 'Latency (mean time to first byte)' };

/** A curve for each name: of the first rank that has it, over all attempts. */
function drawn(answer: SeriesAnswer): Curve[] {
  const curves = new Map<string, Curve & { rank: number }>();
  for (const s of [...answer.series].sort((a: Series, b: Series) => a.rank - b.rank || Number(a.epoch) - Number(b.epoch))) {
    if (s.name.startsWith('eval:') && Number(s.epoch) === 0) continue; // evaluations are shown by step
    const banded = s.least?.length === s.value.length && s.most?.length === s.value.length;
    const least = banded ? s.least ?? [] : s.value;
    const most = banded ? s.most ?? [] : s.value;
    const known = curves.get(s.name);
    if (!known) {
      curves.set(s.name, { name: s.name, unit: s.unit, rank: s.rank, from: Number(answer.from_ms), at: [...s.at_s], value: [...s.value], least: [...least], most: [...most] });
    } else if (known.rank === s.rank && s.at_s.length > 0) {
      known.at.push(((known.at.at(-1) ?? 0) + (s.at_s[0] ?? 0)) / 2, ...s.at_s);
      known.value.push(null, ...s.value);
      known.least.push(null, ...least);
      known.most.push(null, ...most);
    }
  }
  return [...curves.values()].filter((c) => c.at.length > 1 && c.name !== 'step' && c.name !== 'steps'); // the bar shows these
}

/** What this page has seen of a job, for clusters that keep no series. */
function useSeen(view: JobView): Curve[] {
  const kept = useRef(new Map<string, Curve>());
  const said = front(view.progress);
  const last = useRef('');
  if (said && said.time_ms !== last.current) {
    last.current = said.time_ms;
    for (const [name, v] of Object.entries(said.values)) {
      const c = kept.current.get(name) ?? { name, unit: '', from: Number(said.time_ms), at: [], value: [], least: [], most: [] };
      c.at.push((Number(said.time_ms) - c.from) / 1000);
      c.value.push(v);
      if (c.at.length > keptMost) { c.at.shift(); c.value.shift(); }
      kept.current.set(name, c);
    }
  }
  return [...kept.current.values()].filter((c) => c.at.length > 1).map((c) => ({ ...c }));
}

let noSeries = false; // the servers know none; asked once

interface Kept { rank: string; curves: Curve[]; why: string }

/** The series that the cluster keeps of a job, or of one of its ranks; null: it keeps none, or has not answered. */
function useKept(view: JobView, rank: string): Kept | null {
  const [kept, setKept] = useState<Kept | null>(null);
  const id = view.job.id;
  const ranks = rank ? 1 : Math.min(64, Math.max(1, view.tasks.length));
  const points = Math.max(pointsLeast, Math.min(pointsMost, Math.floor(pointsOfAll / ranks)));
  const stamp = view.job.finished_ms === '0' ? Math.floor(Number(front(view.progress)?.time_ms ?? 0) / Math.max(lookEvery, 1000 * ranks)) : view.job.finished_ms;
  useEffect(() => {
    if (noSeries) return;
    const gone = new AbortController();
    call<SeriesAnswer>('GET', `/jobs/${path(id)}/series?points=${points}${rank && `&rank=${path(rank)}`}`, { signal: gone.signal })
      .then((answer) => setKept({ rank, curves: drawn(answer), why: '' }))
      .catch((err: unknown) => {
        if (!(err instanceof Refused) || err.passing) return;
        if (err.fault.message.startsWith('there is no GET')) noSeries = true;
        else setKept((old) => (old?.rank === rank && old.curves.length > 0 ? old : { rank, curves: [], why: err.message }));
      });
    return () => gone.abort();
  }, [id, stamp, rank]);
  return kept?.rank === rank ? kept : null;
}

const height = 150;

const dark = matchMedia('(prefers-color-scheme: dark)');

/** Whether the page is dark; a canvas is then drawn anew. */
function useDark(): boolean {
  const [now, set] = useState(dark.matches);
  useEffect(() => {
    const changed = (): void => set(dark.matches);
    dark.addEventListener('change', changed);
    return () => dark.removeEventListener('change', changed);
  }, []);
  return now;
}

function Plot({ curve }: { curve: Curve }): JSX.Element {
  const box = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot | null>(null);
  const isDark = useDark();
  const banded = curve.least.length === curve.at.length && curve.most.length === curve.at.length;
  const at = curve.traffic ? curve.at.map((s) => s + curve.from / 1000) : curve.at;
  const data = (banded ? [at, curve.value, curve.least, curve.most] : [at, curve.value]) as uPlot.AlignedData;
  const newest = useRef(data);
  newest.current = data;
  useEffect(() => {
    let resize: ResizeObserver | undefined;
    let gone = false;
    void import('./plot').then(({ draw }) => {
      if (gone || !box.current) return;
      const made = draw(box.current, newest.current, height, curve.unit, banded, !!curve.traffic);
      plot.current = made;
      resize = new ResizeObserver(([entry]) => { if (entry) made.setSize({ width: Math.floor(entry.contentRect.width), height }); });
      resize.observe(box.current);
    });
    return () => { gone = true; resize?.disconnect(); plot.current?.destroy(); plot.current = null; };
  }, [banded, isDark]);
  useEffect(() => { plot.current?.setData(data); });
  return <div class="plot" ref={box} />;
}

/** A curve with its newest value, and the same as a table for those who do not see it. */
export function Figure({ curve, nonFinite = '' }: { curve: Curve; nonFinite?: string }): JSX.Element {
  const said = (v: number | null | undefined): string => (v === null || v === undefined ? '–' : measured(v, curve.unit));
  const name = titles[curve.name] ?? curve.name;
  const every = Math.ceil(curve.at.length / 20);
  return <figure>
    <figcaption>{name} <b class={nonFinite && 'bad-text'}>{nonFinite || said(curve.value.findLast((v) => v !== null))}</b> {!curve.traffic && <span class="faint">first value: {said(curve.value[0])}</span>}</figcaption>
    <Plot curve={curve} />
    <details><summary>Show as table</summary>
      <table><thead><tr><th scope="col">{curve.traffic ? 'Time' : 'Elapsed time'}</th><th scope="col" class="number">{name}</th></tr></thead>
        <tbody>{curve.at.filter((_, i) => i % every === 0).map((at, i) => <tr key={at}><td>{curve.traffic ? moment(curve.from + at * 1000, true) : span(at * 1000)}</td><td class="number">{said(curve.value[i * every])}</td></tr>)}</tbody>
      </table>
    </details>
  </figure>;
}

const first = ['loss', 'gpu', 'tokens_per_s', 'gpu_memory', 'memory', 'cpu'];
const order = (name: string): number => (first.includes(name) ? first.indexOf(name) : first.length);

export function Curves({ view }: { view: JobView }): JSX.Element | null {
  return isParent(view.job.spec) ? null : <Drawn view={view} />;
}

function Drawn({ view }: { view: JobView }): JSX.Element | null {
  const one = view.tasks.length > 1 ? chosen('rank') : '';
  const seen = useSeen(view);
  const kept = useKept(view, one);
  const curves = (kept?.curves.length ? kept.curves : one ? [] : seen).sort((a, b) => order(a.name) - order(b.name)).slice(0, 6);
  const summary = !one || Number(one) === view.metrics?.rank ? view.metrics : view.progress.find((p) => p.rank === Number(one))?.metrics;
  if (curves.length === 0 && !one) return null;
  return <section>
    <h2>Metrics {one ? <span class="faint">for rank <Text of={one} /></span> : view.tasks.length > 1 && <span class="faint">from the lowest rank that reports each metric; select another rank below</span>}</h2>
    {one && <p><a href={choose({ rank: '' })}>Clear rank selection</a></p>}
    {curves.length === 0 && <p class="faint">{kept ? <Text of={kept.why || 'No metrics reported yet.'} /> : 'Loading metrics…'}</p>}
    <div class="curves">{curves.map((c) => <Figure key={c.name} curve={c} nonFinite={findMetric(summary, c.name)?.non_finite ?? ''} />)}</div>
  </section>;
}
