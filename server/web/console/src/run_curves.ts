// Loads the curves of one metric, by step, for the runs that a comparison draws.
import { useLayoutEffect, useRef, useState } from 'preact/hooks';

import { Refused, call, faultOf, path } from './api';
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
  /** The run's state and number of values at the time of the request. */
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

const versionOf = (run: Run, metric: string): string => `${run.state} ${findMetric(run.metrics, metric)?.count ?? 0}`;

/** Returns a run's curve, or null after a temporary error. */
async function fetchCurve(run: Run, metric: string, signal: AbortSignal): Promise<RunCurve | null> {
  const version = versionOf(run, metric);
  if (!Number(findMetric(run.metrics, metric)?.count)) return { points: [], note: 'no values', version };
  const query = new URLSearchParams({ names: metric, points: String(pointsPerCurve), rank: String(run.metrics?.rank ?? 0) });
  try {
    const { series } = await call<SeriesAnswer>('GET', `/jobs/${path(run.job_id)}/series?${query}`, { signal });
    const points = joinAttempts(series);
    if (points.length === 1 && points[0]?.step === 0 && series.some((s) => s.value.length > 1)) return { points: [], note: 'no steps reported', version };
    return { points, note: points.length > 0 ? '' : 'no values in the log', version };
  } catch (err) {
    return signal.aborted || (err instanceof Refused && err.passing) ? null : { points: [], note: faultOf(err).message, version };
  }
}

/** Returns the loaded curves by job ID. A curve is requested again only if its run has changed. */
export function useRunCurves(runs: Run[], metric: string): ReadonlyMap<string, RunCurve> {
  const cache = useRef({ metric, curves: new Map<string, RunCurve>() });
  if (cache.current.metric !== metric) cache.current = { metric, curves: new Map() };
  const { curves } = cache.current;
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
        const curve = await fetchCurve(run, metric, abort.signal);
        if (!curve) continue;
        curves.set(run.job_id, curve);
        drawTimer ||= window.setTimeout(draw, partialDrawMS);
      }
    };
    const load = async (changed: boolean): Promise<void> => {
      const queue = latest.current.filter((run) => !curves.has(run.job_id) || (changed && curves.get(run.job_id)?.version !== versionOf(run, metric)));
      await Promise.all(Array.from({ length: maxConcurrentRequests }, () => drain(queue)));
      if (drawTimer) draw();
      if (!abort.signal.aborted) timer = window.setTimeout(() => void load(!document.hidden), refreshMS);
    };
    void load(true);
    return () => { abort.abort(); clearTimeout(timer); clearTimeout(drawTimer); };
  }, [metric, ids.join()]);
  return curves;
}
