// Shows when the charts of finished runs expire, and the values that outlast the charts.
import type { JSX } from 'preact';

import { now, value } from './format';
import { latestText } from './health';
import { compareMetrics } from './metric_order';
import { Text } from './parts';
import type { Metric } from './run_types';

/** subject names the charts, as in "The charts". expireMS is 0 if the time is unknown. */
export function ExpiryNote({ subject, expireMS }: { subject: string; expireMS: number }): JSX.Element | null {
  if (!expireMS) return null;
  const date = new Date(expireMS);
  const text = date.toLocaleString([], { dateStyle: 'medium', timeStyle: 'short', hourCycle: 'h23' });
  const time = <time dateTime={date.toISOString()}>{text}</time>;
  return <p class="faint expiry">
    {expireMS > now()
      ? <>{subject} expire with the logs on {time}, or earlier if log space runs out.</>
      : <>{subject} expired with the logs on {time}. To keep future charts longer, raise the queue's <code>logs.keep</code>.</>}
    {' '}The job's record keeps the last, lowest and highest values.
  </p>;
}

const extreme = (metric: Metric, n: number): string => (Number(metric.count) > 0 ? value(n) : '–');

/** Lists metrics from a job's record. */
export function MetricTable({ metrics }: { metrics: Metric[] }): JSX.Element | null {
  if (metrics.length === 0) return null;
  return <table class="list recorded">
    <caption class="hidden">Metrics without a chart</caption>
    <thead><tr>
      <th scope="col">Metric</th>
      {['Last', 'Lowest', 'Highest'].map((title) => <th key={title} scope="col" class="number">{title}</th>)}
    </tr></thead>
    <tbody>{metrics.toSorted((a, b) => compareMetrics(a.name, b.name)).map((m) => <tr key={m.name}>
      <td><Text of={m.name} /></td>
      <td class={m.non_finite ? 'number bad-text' : 'number'}>{latestText(m)}</td>
      <td class="number">{extreme(m, m.min)}</td>
      <td class="number">{extreme(m, m.max)}</td>
    </tr>)}</tbody>
  </table>;
}
