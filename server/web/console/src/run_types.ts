// The API's messages for metrics, problems and runs.

export interface Problem { kind: string; text: string; step: string; rank: number }

/** last, min and max are meaningful only if count is positive. */
export interface Metric { name: string; count: string; last: number; min: number; max: number; non_finite: string; non_finite_step: string }

export interface MetricSummary { rank: number; step: string; metrics: Metric[] }

export interface FailureGroup { job_id: string; rank: number; indices: string; count: number; reason: string; error_line: string; log: string[] }

export interface Run {
  job_id: string;
  state: string;
  reason: string;
  parameters: Record<string, string>;
  metrics: MetricSummary | null;
  problem: Problem | null;
  started_ms: string;
  finished_ms: string;
  logs_expire_ms?: string;
}

export interface RunList { runs: Run[]; metric: string; goal: string; best_job_id: string; parameter_names: string[]; metric_names: string[] }
