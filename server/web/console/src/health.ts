// Converts the server's problems and metric summaries to the words that the pages show.
import { value, word } from './format';
import type { Metric, MetricSummary, Problem } from './run_types';

export const isDiverged = (problem: Problem | null | undefined): boolean => problem?.kind === 'PROBLEM_KIND_DIVERGED';

/** Returns the name of a job's state. A problem replaces a state that would look healthy. */
export function stateWithProblem(jobState: string, problem: Problem | null | undefined): string {
  const state = word(jobState, 'JOB_STATE_');
  return problem && (state === 'running' || state === 'succeeded') ? word(problem.kind, 'PROBLEM_KIND_') : state;
}

export const findMetric = (summary: MetricSummary | null | undefined, name: string): Metric | undefined => summary?.metrics.find((m) => m.name === name);

/** Returns a metric's latest value, which can be "NaN", or "" if the metric has no value. */
export function latestText(metric: Metric | undefined): string {
  return metric?.non_finite || (metric && Number(metric.count) > 0 ? value(metric.last) : '');
}
