// Compares the runs of a job array, or selected jobs, by their metrics.
import type { JSX } from 'preact';
import { useRef } from 'preact/hooks';

import { path } from './api';
import { ChartSelection, chartedMetrics } from './chart_selection';
import { ChildJobs } from './child_jobs';
import { count, plain, value, whole } from './format';
import { type Live, type News, slowly, useLive } from './live';
import { ExpiryNote } from './metric_retention';
import { Failure, Missing, Option, Text } from './parts';
import { choose, chosen, go } from './route';
import { type ChartLine, RunCharts } from './run_chart';
import { useRunCurves } from './run_curves';
import { drawnRuns, maxDrawnRuns, runMark, useLineStyles } from './run_selection';
import { RunTable, bestValue } from './run_table';
import type { Run, RunList } from './run_types';
import type { Job } from './types';

const goals = new Map([['min', 'METRIC_GOAL_MIN'], ['max', 'METRIC_GOAL_MAX']]);

/** Returns the ranked runs. The previous ranking stays while the ranking by another metric loads. */
function useRuns(ids: string[]): Live<RunList> {
  const query = new URLSearchParams({ job_ids: ids.join() });
  const goal = goals.get(chosen('goal'));
  if (chosen('metric')) query.set('metric', chosen('metric'));
  if (goal) query.set('goal', goal);
  const last = useRef<Live<RunList>>({ data: null, error: null });
  const concerns = (c: News): boolean => c.jobs || c.job_ids.some((changed) => ids.some((id) => changed.startsWith(id)))
    || (slowly(c) && !!last.current.data?.runs.some((run) => !Number(run.finished_ms)));
  const live = useLive<RunList>(`/runs?${query}`, concerns);
  if (live.data || live.error) last.current = live;
  return last.current;
}

function parameterText(list: RunList, run: Run): string {
  return list.parameter_names.filter((name) => Object.hasOwn(run.parameters, name)).map((name) => `${name}=${run.parameters[name]}`).join(', ');
}

function BestRun({ list }: { list: RunList }): JSX.Element | null {
  const run = list.runs.find((other) => other.job_id === list.best_job_id);
  if (!run) return null;
  const parameters = parameterText(list, run);
  return <p class="note best-run">
    Best run: <a href={`/jobs/${path(run.job_id)}`}><b><Text of={run.job_id} /></b></a>, with <Text of={list.metric} /> <b>{value(bestValue(list, run) ?? NaN)}</b>
    {parameters && <> (<Text of={parameters} />)</>}
  </p>;
}

function Controls({ list }: { list: RunList }): JSX.Element {
  return <div class="filters">
    <span class="faint">Rank by:</span>
    <select aria-label="Metric" value={list.metric} onChange={(e) => go(choose({ metric: e.currentTarget.value, goal: '', page: '' }), true)}>
      {[...new Set([...list.metric_names, list.metric])].map((name) => <option key={name} value={name}>{plain(name)}</option>)}
    </select>
    <select aria-label="Goal" value={list.goal === goals.get('max') ? 'max' : 'min'} onChange={(e) => go(choose({ goal: e.currentTarget.value, page: '' }), true)}>
      <option value="min">Lower is better</option><option value="max">Higher is better</option>
    </select>
    <Option name="log" label="Logarithmic axis" />
    <Option name="outliers" label="Include outliers" />
    {chosen('draw') && <button type="button" class="small" onClick={() => go(choose({ draw: '' }), true)}>Draw the default runs</button>}
  </div>;
}

/** Loads and draws the curves. As a separate component, it updates without rendering the table again. */
function Charts({ list, drawn, styles }: { list: RunList; drawn: Run[]; styles: ReadonlyMap<string, string> }): JSX.Element {
  const metrics = chartedMetrics(list);
  const curves = useRunCurves(drawn, metrics);
  const linesOf = (metric: string): ChartLine[] => drawn.map((run) => ({
    run,
    curve: curves.get(run.job_id)?.byMetric.get(metric),
    style: styles.get(run.job_id) ?? '',
    isBest: run.job_id === list.best_job_id,
    parameters: parameterText(list, run),
  }));
  const scale = { logarithmic: !!chosen('log'), fullRange: !!chosen('outliers') };
  return <RunCharts charts={metrics.map((metric) => ({ metric, lines: linesOf(metric), ...scale }))} />;
}

/** Shows when the first of the runs loses its curves. */
function FirstExpiry({ runs }: { runs: Run[] }): JSX.Element | null {
  const expiring = runs.filter((run) => Number(run.logs_expire_ms));
  const [first] = expiring.toSorted((a, b) => Number(a.logs_expire_ms) - Number(b.logs_expire_ms));
  if (!first) return null;
  return <ExpiryNote subject={`The earliest charts (${first.job_id})`} expireMS={Number(first.logs_expire_ms)} />;
}

function Runs({ list }: { list: RunList }): JSX.Element {
  const drawn = drawnRuns(list.runs);
  const styles = useLineStyles(drawn);
  const marked = ['diverged', 'failed'].flatMap((mark) => {
    const n = list.runs.filter((run) => runMark(run) === mark).length;
    return n > 0 ? [`${whole(n)} ${mark}`] : [];
  });
  return <section>
    <h2>Comparison <span class="faint">{[count(list.runs.length, 'run'), ...marked].join(', ')}</span></h2>
    <BestRun list={list} />
    {list.metric ? <>
      <Controls list={list} />
      <ChartSelection list={list} />
      <Charts list={list} drawn={drawn} styles={styles} />
      <FirstExpiry runs={drawn} />
      {drawn.length < list.runs.length && <p class="faint">
        The charts show {whole(drawn.length)} of {count(list.runs.length, 'run')}. Select up to {maxDrawnRuns} runs in the table.
      </p>}
    </> : <p class="faint">No run has reported a metric.</p>}
    <RunTable list={list} styles={styles} />
  </section>;
}

/** Compares the jobs of an array. It only lists them if they have neither metrics nor parameters. */
export function ArrayRuns({ array }: { array: Job }): JSX.Element {
  const { data, error } = useRuns([array.id]);
  if (error) return <><Failure fault={error.fault} /><ChildJobs parent={array} /></>;
  if (!data) return <Missing error={null} what="the runs" />;
  return data.metric || data.parameter_names.length > 0 ? <Runs list={data} /> : <ChildJobs parent={array} />;
}

function SelectedJobs({ ids }: { ids: string[] }): JSX.Element {
  const { data, error } = useRuns(ids);
  return data && !error ? <Runs list={data} /> : <Missing error={error} what="the runs" />;
}

/** Compares the jobs that the URL names. */
export function ComparePage(): JSX.Element {
  const ids = chosen('jobs').split(',').filter(Boolean);
  return <main>
    <p class="crumbs"><a href={`/?${new URLSearchParams({ select: ids.join() })}`}>Jobs</a></p>
    <h1>Compare runs</h1>
    {ids.length > 0 ? <SelectedJobs key={ids.join()} ids={ids} /> : <p class="empty">Select the jobs to compare in the job list.</p>}
  </main>;
}
