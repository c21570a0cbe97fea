// What the pages read of the API's answers. Names are those of the .proto files, numbers of 64 bits are text, and a
// field that a server of the previous release does not know may be missing.
import type { FailureGroup, MetricSummary, Problem } from './run_types';

export interface Fault { kind: string; message: string; hint: string; field: string; line: number }

export interface Resources { cpu_milli: string; memory_bytes: string; gpus: number; gpu_share_milli: number; gpu_model: string }

export interface ArtifactRef { name: string; version: string }

export interface Role {
  name: string; count: number; count_min: number; command: string[]; args?: string[]; image: string; resources: Resources | null;
  inputs?: { artifact: ArtifactRef; path: string; use: string }[];
}

export interface ServiceSpec { replicas_min: number; replicas_max: number; models: string[]; port: string; engine: string }

export interface JobSpec {
  name: string; generate_name: string; kind: string; queue: string; priority: number; roles: Role[]; retries: number;
  labels: Record<string, string>; array: { count: number } | null; cron: { schedule: string } | null; service: ServiceSpec | null;
}

export interface WeightsStatus { current: { number: string } | null; rejected_number: string; rejected_reason: string }

export interface ServiceStatus {
  replicas: number; revision: string; rollout: string; reason: string; failed_revision: string; previous: JobSpec | null; previous_revision: string;
  owner?: { job_id: string; name: string } | null; weights?: WeightsStatus | null;
}

export interface ReplicaStatus { revision: string; ready: boolean; retire_ms: string; weights?: { loaded: { content: ArtifactRef | null } | null } | null }

export interface EvaluationMetric { name: string; scores: { step: string; value: number; non_finite: string }[] }

export interface Job {
  evaluation_metrics?: EvaluationMetric[];
  id: string; spec: JobSpec; state: string; user: string; submitted_ms: string; started_ms: string; finished_ms: string;
  exit_code: number; reason: string; epoch: string; earlier_epochs?: string[]; retries_left: number; parent: string; copies: number;
  copies_unfinished: number; copies_failed: number; saved_ms: string; saved_step: string; preemptions: number;
  serving: ServiceStatus | null; unkept: string; gpu_milli_ms: string; evaluates?: string; replica?: ReplicaStatus | null;
}

export interface Attempt {
  epoch: string; state: string; placed_ms: string; running_ms: string; ended_ms: string; cause: string; cause_task: string;
  world_size: number; lost: boolean; preempted: boolean;
}

export interface Task {
  id: string; epoch: string; role: string; rank: number; node_id: string; state: string; exit_code: number; signal: number;
  reason: string; started_ms: string; ended_ms: string;
}

export interface Sample { cpu_milli: string; memory_bytes: string; gpu_memory_bytes: string; gpu_percent: number }

export interface Progress {
  rank: number; step: string; steps: string; values: Record<string, number>; time_ms: string; sample: Sample | null; warning: string; metrics?: MetricSummary | null;
}

export interface Event { index: string; time_ms: string; kind: string; job_id: string; task_id: string; node_id: string; message: string }

export interface Grant { device_id: string; share_milli: number }

export interface Allocation { task_id: string; job_id: string; node_id: string; devices: Grant[] }

export interface Stall { rank: number; since_ms: string; step: string; front_step: string }

export interface ServiceView {
  outstanding: number; waiting: number; requests_per_s: number; tokens_per_s: number; failed_share: number; ready: number; next: string;
}

export interface ReplicaView { job_id: string; state: string; status: ReplicaStatus | null; reason: string; node_ids: string[]; epoch: string }

export interface JobView {
  job: Job; attempt: Attempt | null; tasks: Task[]; allocations: Allocation[]; progress: Progress[]; events: Event[]; index: string;
  waiting_reason: string; expected_start_ms: string; expected_end_ms: string; service: ServiceView | null; replicas: ReplicaView[];
  stalls: Stall[]; copies_running: number; env_hidden?: boolean; problem?: Problem | null; metrics?: MetricSummary | null; children_gpu_milli?: string;
  service_ids?: string[]; logs_expire_ms?: string; site_run?: SiteRun | null;
}

export interface SiteReport {
  index: number; job_id: string; status: string; notice: string; member_round: string; waited_ms: string; sent_bytes: string;
}

export interface RoundsReport { summary: string[]; sites: SiteReport[]; problem: string }

export interface SiteRun { job_id: string }

export interface Jobs { jobs: JobView[]; more: boolean }

export interface Explanation {
  state: string; reason: string; remedy: string; details: string[]; expected_start_ms: string; would_start: string[]; position?: number; failures?: FailureGroup[];
  rounds?: RoundsReport | null;
}

export interface Checkpoint { epoch: string; step: string; state: string; saved_ms: string; size_bytes: string; reason: string }

export interface Device { id: string; model: string; health: string; reason: string; index: number; memory_bytes: string }

export interface Node {
  id: string; name: string; addr: string; state: string; state_since_ms: string; cpu_milli: string; memory_bytes: string;
  devices: Device[]; labels: Record<string, string>; drain: { since_ms: string; stop_at_ms: string; reason: string; user: string } | null;
  unfit: string; os: string; cpu_model: string; unreached: string;
}

export interface DeviceSample { device_id: string; percent: number; memory_used_bytes: string; celsius: number; milliwatt: string }

export interface NodeView {
  node: Node; tasks: number; sandbox_problem?: string; allocations?: Allocation[]; events: Event[];
  account: { cpu_capacity: string; cpu_allocated: string; memory_capacity: string; memory_allocated: string;
    devices: { device_id: string; share_allocated: number; available: boolean }[] } | null;
  sample: { devices: DeviceSample[] } | null;
}

export interface Status {
  cluster_id: string; name: string; leader_id: string; nodes_ready: number; nodes_total: number; devices_free: number; devices_total: number;
  jobs_pending: number; jobs_running: number; gateways: string[]; gateway_public_url: string; clock_ms: string; invariant_fault: string;
}

export interface Limit { resource: string; nominal: string; borrow: string }

export interface QueueView {
  queue: { name: string; parent: string; weight: number; limits: Limit[] }; running: number; pending: number; gpu_milli: string;
  share: number; fair_share: number; used: Limit[];
}

export interface ModelUsage { allocated_milli_ms: string; measured_milli_ms: string; used_milli_ms: string }

export interface UsageDay {
  queue: string; user: string; day: string; gpu_milli_ms: string; jobs: string; cpu_milli_ms?: string; gpu_models: ModelUsage[];
  waits?: string; wait_ms?: string; requests?: string; prompt_tokens?: string; completion_tokens?: string;
}

export interface Reservation {
  name: string; kind: string; start_ms: string; end_ms: string; node_ids: string[]; nodes: number; gpus: number; queue: string; user: string; reason: string;
}

export interface Plan {
  starts_now: boolean; tasks: { node_id: string; node_name: string; role: string; device_ids: string[]; fetch_bytes: string }[];
  explanation: Explanation | null; evicts: string[]; next_copy_ms: string;
}

export interface Series { name: string; unit: string; rank: number; epoch: number | string; at_s: number[]; value: number[]; least?: number[]; most?: number[]; step?: number[] }

export interface SeriesAnswer { from_ms: string; series: Series[] }

export interface Change { index: string; job_ids: string[]; jobs: boolean; nodes: boolean; queues: boolean }

export interface LogLine { time?: string; attempt?: number; rank?: number; stream?: string; text?: string; note?: string; cursor?: string }

export interface Session { user: string; cluster_id: string; read_only: boolean; can_sign_out?: boolean }
