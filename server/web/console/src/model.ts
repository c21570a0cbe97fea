// What the pages conclude from jobs and nodes.
import { count, value, whole, word } from './format';
import { findMetric, isDiverged } from './health';
import type { Device, Job, JobSpec, JobView, NodeView, Progress, Task } from './types';

const within = (outer: string, names: string): string => names.split(' ').map((n) => `${outer}.${n}`).join(',');

/** What a row of a list shows of a job: a tenth of what there is. */
export const rowFields = ['more', within('jobs', 'copies_running expected_start_ms expected_end_ms waiting_reason stalls service problem children_gpu_milli metrics.step metrics.metrics.name metrics.metrics.non_finite'), within('jobs.progress', 'rank step steps values'),
  within('jobs.job', 'id state user parent reason unkept serving submitted_ms started_ms finished_ms copies copies_unfinished copies_failed'),
  within('jobs.job.spec', 'name kind queue priority array cron service'), within('jobs.job.spec.roles', 'count resources.gpus resources.gpu_share_milli')];

/** What the squares of a list of nodes stand for. */
export const nodeFields = [within('nodes', 'tasks'), within('nodes.node', 'id name state state_since_ms drain unfit unreached'), within('nodes.node.devices', 'id index model health reason'),
  within('nodes.account', 'cpu_capacity cpu_allocated memory_capacity memory_allocated devices.device_id devices.share_allocated'), within('nodes.sample.devices', 'device_id percent celsius')];

/** Who holds them; in a large cluster the page of a node says it. */
export const holderFields = within('nodes.allocations', 'task_id job_id devices');

export const stateOf = (job: Job): string => word(job.state, 'JOB_STATE_');
export const ended = (job: Job): boolean => ['succeeded', 'failed', 'cancelled'].includes(stateOf(job));
export const isService = (spec: JobSpec): boolean => spec.kind === 'JOB_KIND_SERVICE';

/** A replica is shown with its service, and not beside it. */
/** Returns the ID of the job that owns a service, or an empty string. */
export const ownerOf = (job: Job): string => job.serving?.owner?.job_id ?? '';

/** Describes the weights of a service that follows a job or an artifact. */
export function weightsText(job: Job): string {
  const weights = job.serving?.weights;
  if (!weights) return '';
  const current = weights.current ? `weights version ${weights.current.number}` : 'waiting for the first weights';
  return weights.rejected_reason ? `${current}; version ${weights.rejected_number} was rejected: ${weights.rejected_reason}` : current;
}

export const isReplica = (job: Job): boolean => !!job.parent && !!job.spec.service;

/** Whether it only starts others, which run and print. */
export const isParent = (spec: JobSpec): boolean => isService(spec) || !!spec.array || !!spec.cron;

/** The kind of a state, by which it is coloured. */
export function tone(state: string): string {
  switch (state) {
    case 'running': case 'ready': case 'live': case 'good': case 'ok': return 'good';
    case 'failed': case 'stalled': case 'diverged': case 'lost': case 'broken': case 'gone': return 'bad';
    case 'pending': case 'stopping': case 'unreachable': case 'assigned': case 'ending': case 'draining': case 'unhealthy': case 'blocked': case 'stale': return 'warn';
    case 'in use': return 'good';
    case 'training': case 'announced': case 'copying its contribution': case 'applying the last round': return 'good';
    case 'catching up': case 'starting': return 'warn';
    case 'full': case 'unstored': return 'bad';
    case 'storing': case 'unconfirmed': return 'warn';
    case 'succeeded': case 'scheduled': return 'done';
  }
  return 'quiet';
}

export const tasksOf = (spec: JobSpec): number => spec.roles.reduce((n, r) => n + r.count, 0);

/** Devices that a job asks for, a share as its part of one. */
export function gpusOf(spec: JobSpec): number {
  return spec.roles.reduce((n, r) => n + r.count * (r.resources?.gpus ?? 0) * ((r.resources?.gpu_share_milli || 1000) / 1000), 0);
}

export function gpusText(view: JobView): string {
  const { spec } = view.job;
  const allocated = Number(view.children_gpu_milli ?? 0) / 1000;
  if (allocated > 0) return value(allocated);
  const n = gpusOf(spec);
  return n === 0 ? '–' : `${value(n)}${spec.array || view.job.serving ? ' each' : ''}`;
}

export const modelOf = (spec: JobSpec): string => spec.roles.map((r) => r.resources?.gpu_model ?? '').find((m) => m) ?? '';

/** How far a job is: the first rank that says it speaks for all, as in llmos ps. */
export function front(progress: Progress[]): Progress | undefined {
  return progress.find((p) => Number(p.step) > 0 || Object.keys(p.values).length > 0);
}

/** The part that is done, of a job that says how many steps it has; -1: it does not. */
export function part(p: Progress | undefined): number {
  return p && Number(p.steps) > 0 ? Math.min(1, Number(p.step) / Number(p.steps)) : -1;
}

export function stepText(view: JobView): string {
  const p = front(view.progress);
  const at = Number(p?.step ?? view.metrics?.step);
  const step = Number(p?.steps) > 0 ? `step ${whole(at)} of ${whole(Number(p?.steps))}` : at > 0 ? `step ${whole(at)}` : '';
  const loss = findMetric(view.metrics, 'loss')?.non_finite || (p?.values['loss'] === undefined ? '' : value(p.values['loss']));
  return [step, loss && `loss ${loss}`].filter(Boolean).join(', ');
}

export const arrayText = (job: Job): string =>
  `${whole(job.copies - job.copies_unfinished)} of ${count(job.copies, 'array job')} finished${job.copies_failed ? ` (${whole(job.copies_failed)} failed or cancelled)` : ''}`;

export const rolloutText = (state: string): string => (state === 'ROLLOUT_STATE_CANARY' ? 'canary rollout' : 'rolling update');

/** One sentence for a row: why it waits, how far it is, or how it ended. */
export function sentence(view: JobView): string {
  const { job } = view;
  const state = stateOf(job);
  if (isService(job.spec) && job.serving) {
    const ready = view.service ? `${view.service.ready} of ${count(job.serving.replicas, 'replica')} ready` : count(job.serving.replicas, 'replica');
    return job.serving.rollout === 'ROLLOUT_STATE_DONE' || !job.serving.rollout ? ready : `${ready}, ${rolloutText(job.serving.rollout)} in progress`;
  }
  if (job.spec.array && job.copies > 0) {
    const left = job.copies_unfinished - view.copies_running;
    const bits = [arrayText(job)];
    if (view.copies_running) bits.push(`${whole(view.copies_running)} running`);
    if (left > 0 && !ended(job)) bits.push(`${whole(left)} pending`);
    return bits.join(', ');
  }
  if (view.problem && state === 'running') return isDiverged(view.problem) ? `${view.problem.text}; running, ${stepText(view)}` : view.problem.text;
  if (view.problem && !job.reason.includes(view.problem.text)) return [job.reason === state ? '' : job.reason, view.problem.text, job.unkept].filter(Boolean).join('; ');
  switch (state) {
    case 'pending': return view.waiting_reason || job.reason;
    case 'running': return stepText(view);
    case 'scheduled': return `schedule: ${job.spec.cron?.schedule ?? ''}`;
    case 'succeeded': return job.unkept;
  }
  return job.reason === state ? '' : job.reason;
}

/** When it is likely to start or to end, or when it did. */
export function when(view: JobView): { label: string; ms: number } {
  const { job } = view;
  if (ended(job)) return { label: 'finished', ms: Number(job.finished_ms) };
  if (stateOf(job) === 'pending' && Number(view.expected_start_ms)) return { label: 'expected start', ms: Number(view.expected_start_ms) };
  if (Number(view.expected_end_ms) && !view.problem) return { label: 'expected end', ms: Number(view.expected_end_ms) };
  if (Number(job.started_ms) && stateOf(job) !== 'pending') return { label: 'started', ms: Number(job.started_ms) };
  return { label: 'submitted', ms: Number(job.submitted_ms) };
}

/** The rank that ended an attempt, from its task's ID; -1: none is known. */
export function rankOf(taskID: string): number {
  const found = /\.r(\d+)$/.exec(taskID);
  return found ? Number(found[1]) : -1;
}

export const taskState = (t: Task): string => word(t.state, 'TASK_STATE_');

/** How a node stands, in one word. */
export function nodeState(view: NodeView): string {
  const state = word(view.node.state, 'NODE_STATE_');
  if (state !== 'ready') return state === 'silent' ? 'unreachable' : state;
  if (view.node.drain) return 'draining';
  return view.node.unfit ? 'unhealthy' : state;
}

export interface DeviceLook { device: Device; state: 'free' | 'held' | 'idle' | 'ill' | 'away'; share: number; percent: number; celsius: number; usedBytes: number; jobs: { id: string; rank: number }[] }

const idleBelow = 5; // per cent of its time: less is called idle

/** How each device of a node stands, and who holds it. */
export function devicesOf(view: NodeView): DeviceLook[] {
  const holders = new Map<string, { id: string; rank: number }[]>();
  for (const a of view.allocations ?? []) {
    for (const g of a.devices) holders.set(g.device_id, [...(holders.get(g.device_id) ?? []), { id: a.job_id, rank: rankOf(a.task_id) }]);
  }
  const samples = new Map((view.sample?.devices ?? []).map((s) => [s.device_id, s]));
  const accounts = new Map((view.account?.devices ?? []).map((a) => [a.device_id, a]));
  const reached = word(view.node.state, 'NODE_STATE_') === 'ready';
  const away = !!view.node.drain || !!view.node.unfit;
  return view.node.devices.map((device) => {
    const sample = samples.get(device.id);
    const share = accounts.get(device.id)?.share_allocated ?? 0;
    const percent = sample?.percent ?? -1;
    let state: DeviceLook['state'] = share > 0 ? 'held' : away ? 'away' : 'free';
    if (share > 0 && percent >= 0 && percent < idleBelow) state = 'idle';
    if (!reached) state = 'away';
    else if (!['DEVICE_HEALTH_OK', 'DEVICE_HEALTH_UNSPECIFIED'].includes(device.health)) state = 'ill';
    return { device, state, share, percent, celsius: sample?.celsius ?? -1, usedBytes: Number(sample?.memory_used_bytes ?? -1), jobs: holders.get(device.id) ?? [] };
  });
}

/** The number of attempts that a job has started. Epochs skip ahead in each cluster generation; see proto/compat/attempt_number.go. */
export const attemptsOf = (job: Job): number =>
  [...job.earlier_epochs ?? [], job.epoch].map(Number).reduce((sum, epoch) => sum + (epoch > 2_000_000 ? (epoch - 1) % 1_000_000 + 1 : epoch), 0);
