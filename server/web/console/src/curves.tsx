// Curves of what a job measures: its loss, its speed, its devices.
import type { JSX } from 'preact';
import { useEffect, useMemo, useRef, useState } from 'preact/hooks';
import type uPlot from 'uplot';

import { Refused, call, path } from './api';
import { measured, moment, now, span, whole } from './format';
import { findMetric } from './health';
import { type Curve, curvesOf, reportedCurves, usageCurves } from './job_curves';
import { ExpiryNote, MetricTable } from './metric_retention';
import { front, isParent } from './model';
import { Choice, Filter, Text } from './parts';
import { choose, chosen } from './route';
import type { JobView, SeriesAnswer } from './types';

const pointsMost = 500; // of a curve
const pointsLeast = 50;
const pointsOfAll = 2000; // the cluster answers for up to 64 ranks at once, so that each of many has fewer
const lookEvery = 5000; // at the series of a job that runs, and more seldom with many ranks
const keptMost = 2000; // values that a page remembers of a job, where the cluster keeps none

const titles = new Map([['loss', 'Loss'], ['tokens_per_s', 'Tokens per second']]);
const measuredTitles = new Map([['gpu', 'GPU utilization'], ['gpu_memory', 'GPU memory'], ['memory', 'Memory'], ['cpu', 'CPU'],
  ['traffic.requests_per_s', 'Requests per second'], ['traffic.first_byte_ms', 'Latency (mean time to first byte)']]);

const titleOf = (curve: Curve): string => (curve.unit || curve.traffic ? measuredTitles : titles).get(curve.name) ?? curve.name;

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

interface Kept { rank: string; answer: SeriesAnswer | null; why: string }

/** The series that the cluster keeps of a job, or of one of its ranks; null: it keeps none, or has not answered. */
function useKept(view: JobView, rank: string): Kept | null {
  const [kept, setKept] = useState<Kept | null>(null);
  const id = view.job.id;
  const ranks = rank ? 1 : Math.min(64, Math.max(1, view.tasks.length));
  const points = Math.max(pointsLeast, Math.min(pointsMost, Math.floor(pointsOfAll / ranks)));
  const stamp = view.job.finished_ms === '0' ? Math.floor(Number(front(view.progress)?.time_ms ?? 0) / Math.max(lookEvery, 1000 * ranks)) : view.job.finished_ms;
  useEffect(() => {
    const gone = new AbortController();
    call<SeriesAnswer>('GET', `/jobs/${path(id)}/series?points=${points}${rank && `&rank=${path(rank)}`}`, { signal: gone.signal })
      .then((answer) => setKept({ rank, answer, why: '' }))
      .catch((err: unknown) => {
        if (!(err instanceof Refused) || err.passing) return;
        setKept((old) => (old?.rank === rank && old.answer?.series.length ? old : { rank, answer: null, why: err.message }));
      });
    return () => gone.abort();
  }, [id, stamp, rank]);
  return kept?.rank === rank ? kept : null;
}

const height = 150;

// A job can have hundreds of metrics, so a chart is drawn only when it is this near to the window.
const drawMargin = '1500px';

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
    const near = new IntersectionObserver((entries) => {
      if (!entries.some((entry) => entry.isIntersecting)) return;
      near.disconnect();
      void create();
    }, { rootMargin: drawMargin });
    const create = async (): Promise<void> => {
      const { draw } = await import('./plot');
      if (gone || !box.current) return;
      const made = draw(box.current, newest.current, height, banded, curve);
      plot.current = made;
      resize = new ResizeObserver(([entry]) => { if (entry) made.setSize({ width: Math.floor(entry.contentRect.width), height }); });
      resize.observe(box.current);
    };
    if (box.current) near.observe(box.current);
    return () => { gone = true; near.disconnect(); resize?.disconnect(); plot.current?.destroy(); plot.current = null; };
  }, [banded, isDark, curve.byStep]);
  useEffect(() => { plot.current?.setData(data); }, [curve]);
  return <div class="plot" ref={box} />;
}

/** A curve with its newest value, and the same as a table for those who do not see it. */
export function Figure({ curve, nonFinite = '' }: { curve: Curve; nonFinite?: string }): JSX.Element {
  const said = (v: number | null | undefined): string => (v === null || v === undefined ? '–' : measured(v, curve.unit));
  const name = <Text of={titleOf(curve)} />;
  const position = (at: number): string =>
    (curve.byStep ? whole(at) : curve.traffic ? moment(curve.from + at * 1000, true) : span(at * 1000));
  const every = Math.ceil(curve.at.length / 20);
  return <figure>
    <figcaption>{name} <b class={nonFinite && 'bad-text'}>{nonFinite || said(curve.value.findLast((v) => v !== null))}</b> {!curve.traffic && curve.at.length > 1 && <span class="faint">first value: {said(curve.value[0])}</span>}</figcaption>
    <Plot curve={curve} />
    <details><summary>Show as table</summary>
      <table><thead><tr><th scope="col">{curve.byStep ? 'Step' : curve.traffic ? 'Time' : 'Elapsed time'}</th><th scope="col" class="number">{name}</th></tr></thead>
        <tbody>{curve.at.filter((_, i) => i % every === 0).map((at, i) => <tr key={i}><td>{position(at)}</td><td class="number">{said(curve.value[i * every])}</td></tr>)}</tbody>
      </table>
    </details>
  </figure>;
}

const minMetricsForFilter = 10;

export function Curves({ view }: { view: JobView }): JSX.Element | null {
  return isParent(view.job.spec) ? null : <Drawn view={view} />;
}

function Drawn({ view }: { view: JobView }): JSX.Element | null {
  const one = view.tasks.length > 1 ? chosen('rank') : '';
  const seen = useSeen(view);
  const kept = useKept(view, one);
  const preferSteps = chosen('axis') !== 'time';
  const stored = useMemo(() => (kept?.answer ? curvesOf(kept.answer, preferSteps) : []), [kept, preferSteps]);
  const curves = stored.length > 0 || one ? stored : seen;
  const reported = reportedCurves(curves);
  const usage = usageCurves(curves);
  const summary = !one || Number(one) === view.metrics?.rank ? view.metrics : view.progress.find((p) => p.rank === Number(one))?.metrics;
  const expireMS = Number(view.logs_expire_ms ?? 0);
  // A metric has no curve if its log has expired, or if the metric has no finite value.
  const uncharted = kept ? summary?.metrics.filter((m) => !reported.some((c) => c.name === m.name)) ?? [] : [];
  const total = reported.length + uncharted.length;
  if (total + usage.length === 0 && !one) return null;
  const matches = ({ name }: { name: string }): boolean => name.toLowerCase().includes(chosen('find').toLowerCase());
  const hasSteps = kept?.answer?.series.some((s) => s.step?.some((step) => step > 0));
  const expiry = <ExpiryNote subject="The charts" expireMS={expireMS} />;
  return <>
    {(total > 0 || one) && <section class="metrics">
      <h2>Metrics {one ? <span class="faint">for rank <Text of={one} /></span> : view.tasks.length > 1 && <span class="faint">from the lowest rank that reports each metric; select another rank below</span>}</h2>
      {one && <p><a href={choose({ rank: '' })}>Clear rank selection</a></p>}
      {expiry}
      {kept?.why && (!expireMS || expireMS > now()) && <p class="faint">Cannot load the charts: <Text of={kept.why} /></p>}
      {total === 0 && !kept?.why && <p class="faint">{kept ? 'No metrics reported yet.' : 'Loading metrics…'}</p>}
      <div class="filters">
        {(total >= minMetricsForFilter || chosen('find')) && <Filter name="find" label="Filter metrics" />}
        {hasSteps && <Choice name="axis" label="Horizontal axis" options={[['', 'By step'], ['time', 'By elapsed time']]} />}
      </div>
      {total > 0 && ![...reported, ...uncharted].some(matches) && <p class="faint">No metrics match the filter.</p>}
      <div class="curves">
        {reported.filter(matches).map((c) => <Figure key={c.name} curve={c} nonFinite={findMetric(summary, c.name)?.non_finite ?? ''} />)}
      </div>
      <MetricTable metrics={uncharted.filter(matches)} />
    </section>}
    {usage.length > 0 && <section class="resources">
      <h2>Resource usage <span class="faint">by elapsed time</span></h2>
      {total === 0 && !one && expiry}
      <div class="curves">{usage.map((c) => <Figure key={c.name} curve={c} />)}</div>
    </section>}
  </>;
}
