// Selects the metrics that a comparison draws. The selection is stored in the URL.
import type { JSX } from 'preact';

import { compareMetrics } from './metric_order';
import { Text } from './parts';
import { choose, chosenAll, go } from './route';
import type { RunList } from './run_types';

const defaultCharts = 4;
const maxCharts = 32;

const offeredMetrics = (list: RunList): string[] => [...new Set([...list.metric_names, list.metric])].toSorted(compareMetrics);

/** Returns the metrics to draw. The first is the metric by which the runs are ranked. */
export function chartedMetrics(list: RunList): string[] {
  const others = offeredMetrics(list).filter((name) => name !== list.metric);
  const selected = chosenAll('chart');
  if (selected.length === 0) return [list.metric, ...others].slice(0, defaultCharts);
  return [list.metric, ...others.filter((name) => selected.includes(name))].slice(0, maxCharts);
}

export function ChartSelection({ list }: { list: RunList }): JSX.Element | null {
  const offered = offeredMetrics(list);
  const charted = chartedMetrics(list);
  if (offered.length < 2) return null;
  const toggle = (name: string): void => {
    const chart = charted.includes(name) ? charted.filter((other) => other !== name) : [...charted, name];
    go(choose({ chart }), true);
  };
  const isLocked = (name: string): boolean => name === list.metric || (charted.length >= maxCharts && !charted.includes(name));
  return <div class="filters chart-selection" role="group" aria-label="Charts">
    <span class="faint">Charts:</span>
    {offered.map((name) => <label key={name}>
      <input type="checkbox" checked={charted.includes(name)} disabled={isLocked(name)} onChange={() => toggle(name)} /> <Text of={name} />
    </label>)}
  </div>;
}
