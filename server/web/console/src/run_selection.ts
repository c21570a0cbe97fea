// Selects the runs that a comparison draws, and gives each a line style.
import { useRef } from 'preact/hooks';

import { isDiverged } from './health';
import { choose, chosen, go } from './route';
import type { Run } from './run_types';

export const maxDrawnRuns = 20;

const defaultBestRuns = 10;
const defaultRunsPerMark = 3;
const colors = 10; // the classes color-0 to color-9 in runs.css
const noRuns = ','; // an empty parameter would select the default runs

/** Returns "diverged" or "failed" for a run that is marked in the chart, and otherwise "". */
export function runMark(run: Run): string {
  if (isDiverged(run.problem)) return 'diverged';
  return run.state === 'JOB_STATE_FAILED' ? 'failed' : '';
}

/** Returns the runs that the URL names. The default is the best runs and a few diverged and failed runs. */
export function drawnRuns(ranked: Run[]): Run[] {
  if (chosen('draw')) {
    const ids = new Set(chosen('draw').split(','));
    return ranked.filter((run) => ids.has(run.job_id)).slice(0, maxDrawnRuns);
  }
  const first = (mark: string, limit: number): Run[] => ranked.filter((run) => run.metrics && runMark(run) === mark).slice(0, limit);
  return [...first('', defaultBestRuns), ...first('diverged', defaultRunsPerMark), ...first('failed', defaultRunsPerMark)];
}

/** Adds a run to the chart, or removes the run. */
export function toggleDrawn(drawnIDs: string[], id: string): void {
  const ids = drawnIDs.includes(id) ? drawnIDs.filter((other) => other !== id) : [...drawnIDs, id];
  go(choose({ draw: ids.join() || noRuns }), true);
}

/** Returns the CSS classes of each drawn run by job ID. A run keeps its style when the ranking changes. */
export function useLineStyles(drawn: Run[]): ReadonlyMap<string, string> {
  const slots = useRef<string[]>([]);
  const ids = drawn.map((run) => run.job_id);
  slots.current = slots.current.map((id) => (ids.includes(id) ? id : ''));
  for (const id of ids.filter((other) => !slots.current.includes(other))) {
    const free = slots.current.indexOf('');
    slots.current[free < 0 ? slots.current.length : free] = id;
  }
  return new Map(ids.map((id) => {
    const slot = slots.current.indexOf(id);
    return [id, `color-${slot % colors}${slot >= colors ? ' dashed' : ''}`];
  }));
}
