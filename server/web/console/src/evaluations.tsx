// Lists the scores that a job's checkpoints got from their evaluations.
import type { JSX } from 'preact';

import { value, whole } from './format';
import { Text } from './parts';
import type { EvaluationMetric, JobView } from './types';

const maxRows = 10;

function scoreText(metric: EvaluationMetric, step: number): string {
  const score = metric.scores.find((s) => Number(s.step) === step);
  return score ? score.non_finite || value(score.value) : '–';
}

export function Evaluations({ view }: { view: JobView }): JSX.Element | null {
  const metrics = view.job.evaluation_metrics ?? [];
  if (metrics.length === 0) return null;
  const steps = new Set(metrics.flatMap((m) => m.scores.map((s) => Number(s.step))));
  const newest = [...steps].toSorted((a, b) => b - a).slice(0, maxRows);
  const chartLink = (m: EvaluationMetric): string => `/compare?${new URLSearchParams({ jobs: view.job.id, metric: `eval:${m.name}` })}`;
  return <section>
    <h2>Evaluations <span class="faint">of the latest checkpoints; select a metric for its chart</span></h2>
    <div class="scroll"><table class="list">
      <thead><tr>
        <th scope="col">Step</th>
        {metrics.map((m) => <th key={m.name} scope="col" class="number"><a href={chartLink(m)}><Text of={m.name} /></a></th>)}
      </tr></thead>
      <tbody>{newest.map((step) => <tr key={step}>
        <td>{whole(step)}</td>
        {metrics.map((m) => <td key={m.name} class="number">{scoreText(m, step)}</td>)}
      </tr>)}</tbody>
    </table></div>
  </section>;
}
