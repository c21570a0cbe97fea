// Loads the curves of several metrics, by step, for the runs that a comparison draws.
import { useLayoutEffect, useRef, useState } from 'preact/hooks';

import { Refused, call, faultOf, path } from './api';
import { now } from './format';
import { findMetric } from './health';
import type { Run } from './run_types';
import type { Series, SeriesAnswer } from './types';

const pointsPerCurve = 300;
const maxConcurrentRequests = 3; // a browser has six connections to a server
const refreshMS = 5000;
const partialDrawMS = 1000; // drawing after every response would cost more than the requests

export interface Point { step: number; value: number }

export interface RunCurve {
  /** Sorted by step. */
  points: Point[];
  /** Why the curve has no points. */
  note: string;
}

export interface RunCurves {
  byMetric: ReadonlyMap<string, RunCurve>;
  /** The requested metrics, and the run's state and numbers of values at the time of the request. */
  version: string;
}

/** Joins the attempts of a run. An attempt replaces the steps that it repeats. */
function joinAttempts(series: Series[]): Point[] {
  const points: Point[] = [];
  for (const attempt of series.toSorted((a, b) => Number(a.epoch) - Number(b.epoch))) {
    for (const [i, step] of (attempt.step ?? []).entries()) {
      while ((points.at(-1)?.step ?? -Infinity) >= step) points.pop();
      points.push({ step, value: attempt.value[i] ?? 0 });
    }
  }
  return points;
}

const valueCount = (run: Run, metric: string): number => Number(findMetric(run.metrics, metric)?.count ?? 0);

const versionOf = (run: Run, metrics: string[]): string =>
  JSON.stringify([run.state, metrics.map((name) => [name, valueCount(run, name)])]);

function curveOf(series: Series[]): RunCurve {
  const points = joinAttempts(series);
  const hasNoSteps = points.length === 1 && points[0]?.step === 0 && series.some((s) => s.value.length > 1);
  if (hasNoSteps) return { points: [], note: 'no steps reported' };
  return { points, note: points.length > 0 ? '' : 'no values in the log' };
}

/**
 * Returns a run's curves, or null after a temporary error. One request reads all metrics, because
 * each request scans the log.
 */
async function fetchCurves(run: Run, metrics: string[], signal: AbortSignal): Promise<RunCurves | null> {
  const reported = metrics.filter((name) => valueCount(run, name) > 0);
  const byMetric = new Map<string, RunCurve>(metrics.map((name) => [name, { points: [], note: 'no values' }]));
  const curves = { byMetric, version: versionOf(run, metrics) };
  if (reported.length === 0) return curves;
  const names = reported.some((name) => name.includes(',')) ? '' : reported.join(); // the server splits names at commas
  const query = new URLSearchParams({ names, points: String(pointsPerCurve), rank: String(run.metrics?.rank ?? 0) });
  try {
    const { series } = await call<SeriesAnswer>('GET', `/jobs/${path(run.job_id)}/series?${query}`, { signal });
    for (const name of reported) byMetric.set(name, curveOf(series.filter((s) => s.name === name && !s.unit)));
  } catch (err) {
    if (signal.aborted || (err instanceof Refused && err.passing)) return null;
    const expireMS = Number(run.logs_expire_ms ?? 0);
    const note = expireMS > 0 && expireMS <= now() ? 'expired' : faultOf(err).message;
    for (const name of reported) byMetric.set(name, { points: [], note });
  }
  return curves;
}

/** Returns the loaded curves by job ID. They are reloaded only if the run or the metrics change. */
export function useRunCurves(runs: Run[], metrics: string[]): ReadonlyMap<string, RunCurves> {
  const curves = useRef(new Map<string, RunCurves>()).current;
  const latest = useRef(runs);
  latest.current = runs;
  const [, setLoads] = useState(0);
  const ids = runs.map((run) => run.job_id).toSorted();
  useLayoutEffect(() => { // the requests run while the browser lays out the page
    const abort = new AbortController();
    let timer = 0;
    let drawTimer = 0;
    const draw = (): void => {
      clearTimeout(drawTimer);
      drawTimer = 0;
      setLoads((n) => n + 1);
    };
    for (const id of curves.keys()) if (!ids.includes(id)) curves.delete(id);
    const drain = async (queue: Run[]): Promise<void> => {
      for (let run = queue.shift(); run && !abort.signal.aborted; run = queue.shift()) {
        const loaded = await fetchCurves(run, metrics, abort.signal);
        if (!loaded) continue;
        curves.set(run.job_id, loaded);
        drawTimer ||= window.setTimeout(draw, partialDrawMS);
      }
    };
    const load = async (changed: boolean): Promise<void> => {
      const queue = latest.current.filter((run) => !curves.has(run.job_id)
        || (changed && curves.get(run.job_id)?.version !== versionOf(run, metrics)));
      await Promise.all(Array.from({ length: maxConcurrentRequests }, () => drain(queue)));
      if (drawTimer) draw();
      if (!abort.signal.aborted) timer = window.setTimeout(() => void load(!document.hidden), refreshMS);
    };
    void load(true);
    return () => { abort.abort(); clearTimeout(timer); clearTimeout(drawTimer); };
  }, [JSON.stringify(metrics), ids.join()]);
  return curves;
}
