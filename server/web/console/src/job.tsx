// Job: is it getting anywhere, and if not, why?
import { signal } from '@preact/signals';
import type { JSX } from 'preact';
import { useEffect, useRef } from 'preact/hooks';

import { change, only, path } from './api';
import { ChildJobs } from './child_jobs';
import { ArrayRuns } from './comparison';
import { Failures, ProblemText } from './diagnosis';
import { ago, bytes, count, now, span, whole, word } from './format';
import { isDiverged, stateWithProblem } from './health';
import { JobSource, gitLabels } from './job_source';
import { labelLink } from './label_filter';
import { anything, hurry, oneJob, slowly, useLive } from './live';
import { Curves } from './curves';
import { Evaluations } from './evaluations';
import { arrayText, attemptsOf, ended, front, gpusOf, isParent, isReplica, isService, modelOf, ownerOf, part, sentence, stateOf, stepText, tasksOf } from './model';
import { OwnedServices } from './owned_services';
import { Ago, Bar, Command, Missing, Moment, State, Text, mayChange, propose, quoted } from './parts';
import { Ranks } from './ranks';
import { Rounds } from './rounds';
import { go } from './route';
import { RollbackButton } from './service_details';
import { Scale, ServicePanel, standing } from './services';
import { Timeline } from './timeline';
import { TrackerLinks } from './tracker_links';
import type { Checkpoint, Explanation, JobView, NodeView } from './types';
import { Message, User } from './users';

/** Asks whether a job is to be stopped. */
export function proposeStop(view: JobView): void {
  const { job } = view;
  const running = view.tasks.filter((t) => t.state === 'TASK_STATE_RUNNING' || t.state === 'TASK_STATE_ASSIGNED').length;
  const saved = Number(job.saved_ms) ? `The last checkpoint was saved ${ago(job.saved_ms)}, at step ${whole(Number(job.saved_step))}.` : 'The job has no checkpoint.';
  const ends = isService(job.spec) ? `This stops the service and its ${count(view.replicas.length, 'replica')}. New requests to the service will fail.`
    : job.spec.cron ? 'This stops the schedule. Runs that have already started continue.'
    : job.spec.array ? `This stops ${count(job.copies_unfinished, 'unfinished array job')}.`
    : running > 0 ? `This stops ${count(running, 'task')} on ${count(new Set(view.tasks.map((t) => t.node_id)).size, 'node')}${view.service_ids?.length ? `, and the job's ${count(view.service_ids.length, 'service')}` : ''}. ${saved}`
      : 'This removes the job from the queue. The job will not run.';
  propose({ title: `Stop ${job.id}?`, ends: <p>{ends}</p>, line: `llmos stop ${quoted(job.id)}`, verb: isService(job.spec) ? 'Stop service' : 'Stop job', danger: true,
    run: () => change(`/jobs/${path(job.id)}:stop`, { reason: 'from the console' }) });
}

const Details = ({ list }: { list: string[] }): JSX.Element | null => (list.length > 0 ? <ul>{list.slice(0, 50).map((d) => <li key={d}><Message of={d} /></li>)}</ul> : null);

/** Why a job waits, and what would change that. */
function Why({ view }: { view: JobView }): JSX.Element {
  const { data, error } = useLive<Explanation>(`/jobs/${path(view.job.id)}:explain`, anything);
  if (!data) return <Missing error={error} what="the pending reason" />;
  const start = Number(data.expected_start_ms);
  return <div class="note warn">
    <p class="lead"><Message of={data.reason} /></p>
    {data.remedy && <p><Message of={data.remedy} /></p>}
    {data.would_start.length > 0 && <p>The job could start now {data.would_start.map((w, i) => <>{i > 0 && (i === data.would_start.length - 1 ? ' or ' : ', ')}<b><Text of={w} /></b></>)}.</p>}
    {(start > 0 || !!data.position) && <p>
      {!!data.position && <>Position in the queue: <b>{data.position}</b>. </>}{start > 0 && <>Expected start: <b><Moment ms={start} /></b>.</>}</p>}
    {data.details.length > 3 ? <details><summary>{count(data.details.length, 'detail')}</summary><Details list={data.details} /></details> : <Details list={data.details} />}
  </div>;
}

/** How a job that runs, or has run, stands: the one sentence of this page. */
function Standing({ view }: { view: JobView }): JSX.Element | null {
  const { job } = view;
  const state = stateOf(job);
  if (state === 'pending') return <Why view={view} />;
  if (state === 'failed') return null; // see Failures
  if (isService(job.spec)) return null;
  const troubled = stateWithProblem(view.job.state, view.problem) !== state;
  const said = front(view.progress);
  const done = part(said);
  const begun = Number(view.attempt?.running_ms) || Number(job.started_ms);
  const end = Number(view.expected_end_ms);
  if (state === 'running') return <div class={`note ${troubled ? 'bad' : ''}`}>
    {troubled ? <><ProblemText view={view} /><p class="sentence">{['running', stepText(view)].filter(Boolean).join(', ')}.</p></>
      : <p class="lead">{(job.spec.array ? arrayText(job) : stepText(view)) || 'Running. No progress reported.'}</p>}
    {done >= 0 && <Bar part={done} label={`${Math.round(done * 100)}% complete`} kind={troubled ? 'warn' : ''} />}
    <p>{begun > 0 && <>Started at <Moment ms={begun} />.</>}{end > now() && !troubled && <> Expected to finish at <b><Moment ms={end} /></b>.</>}
      {Number(job.saved_ms) > 0 && <> Last checkpoint saved <Ago ms={job.saved_ms} />, at step {whole(Number(job.saved_step))}.</>}</p>
  </div>;
  if (ended(job)) return <div class={`note ${view.problem ? 'bad' : ''}`}>{view.problem && <ProblemText view={view} />}<p class={view.problem ? 'sentence' : 'lead'}>{word(job.state, 'JOB_STATE_')} <Ago ms={job.finished_ms} />{Number(job.started_ms) > 0 && <> after {span(Number(job.finished_ms) - Number(job.started_ms))}</>}</p>
    {job.reason && job.reason !== state && <p><Message of={job.reason} /></p>}{job.unkept && <p class="bad-text"><Text of={job.unkept} /></p>}</div>;
  return <div class="note"><p class="lead"><Message of={job.spec.cron ? sentence(view) : job.reason || state} /></p></div>;
}

function Actions({ view }: { view: JobView }): JSX.Element {
  const { job } = view;
  const running = stateOf(job) === 'running' && !isParent(job.spec);
  return <div class="actions">
    {!isParent(job.spec) && <a class="button" href={`/jobs/${path(job.id)}/logs`}>Logs</a>}
    {mayChange() && running && <a class="button" href={`/shell/${path(job.id)}`} target="_blank" rel="noopener">Shell</a>}
    {mayChange() && isService(job.spec) && !ended(job) && <><Scale view={view} />{!ownerOf(job) && <RollbackButton view={view} />}</>}
    {mayChange() && !isReplica(job) && !ownerOf(job) && <button type="button" onClick={() => go(`/new?from=${path(job.id)}`)}>Edit and run again</button>}
    {mayChange() && !ended(job) && !ownerOf(job) && <button type="button" class="danger" onClick={() => proposeStop(view)}>Stop</button>}
  </div>;
}

function Facts({ view }: { view: JobView }): JSX.Element {
  const { job } = view;
  const { spec } = job;
  const gpus = gpusOf(spec);
  const parent = job.parent || ownerOf(job) || job.evaluates;
  const facts: [string, JSX.Element | string][] = [
    [spec.array ? 'Resources per array job' : spec.cron ? 'Resources per run' : isService(spec) ? 'Resources per replica' : 'Resources', `${count(tasksOf(spec), 'task')}${gpus ? `, ${count(gpus, 'GPU')}${modelOf(spec) ? ` (${modelOf(spec)})` : ''}` : ''}`],
    ['Queue', <Text of={spec.queue || 'default'} />], ['User', <User id={job.user} />], ['Priority', String(spec.priority)],
    ['Submitted', <Moment ms={job.submitted_ms} />], ...(Number(job.epoch) ? [['Attempt', `${attemptsOf(job)}${job.retries_left ? ` (${count(job.retries_left, 'retry', 'retries')} left)` : ''}`] as [string, string]] : []),
    ...(parent ? [['Parent job', <a href={`/jobs/${path(parent)}`}><Text of={parent} /></a>] as [string, JSX.Element]] : []),
    ...Object.entries(spec.labels).filter(([k]) => !Object.values(gitLabels).includes(k)).slice(0, 20).map(([k, v]): [string, JSX.Element] => [k,
      <a href={labelLink(k, v)} title="List the jobs with this label"><Text of={v || '""'} /></a>]),
  ];
  return <dl class="facts">{facts.map(([name, text]) => <div key={name}><dt><Text of={name} /></dt><dd>{text}</dd></div>)}</dl>;
}

/** An answer without its empty fields, as people write it. */
export function bare(v: unknown): unknown {
  if (Array.isArray(v)) return v.map(bare);
  if (v === null || typeof v !== 'object') return v;
  const left = Object.entries(v).map(([k, x]): [string, unknown] => [k, bare(x)])
    .filter(([k, x]) => !(x === null || x === '' || x === 0 || x === '0' || x === false || (typeof x === 'string' && x.endsWith('_UNSPECIFIED')) || (typeof x === 'object' && Object.keys(x).length === 0)) || k === 'priority');
  return Object.fromEntries(left);
}

function Checkpoints({ list }: { list: Checkpoint[] }): JSX.Element | null {
  if (list.length === 0) return null;
  return <section><h2>Checkpoints</h2><table class="list"><thead><tr><th scope="col">State</th><th scope="col" class="number">Step</th><th scope="col" class="number">Size</th><th scope="col" class="number">Saved</th></tr></thead>
    <tbody>{list.slice(0, 10).map((c) => <tr key={`${c.epoch}.${c.step}`}><td><State name={word(c.state, 'CHECKPOINT_STATE_')} /> <Text of={c.reason} /></td><td class="number">{whole(Number(c.step))}</td>
      <td class="number">{bytes(c.size_bytes)}</td><td class="number">{ago(c.saved_ms)}</td></tr>)}</tbody></table></section>;
}

/** Looks often where a job that runs is measured no longer: another server leads, and its agents are on their way there. */
function useMeasured(view: JobView | null): void {
  const measured = !!view && view.progress.length > 0;
  const before = useRef(false);
  useEffect(() => {
    if (before.current && !measured && view && stateOf(view.job) === 'running') hurry();
    before.current = measured;
  }, [measured]);
}

/** Whether the open job page is that of a service, which belongs to the Services tab. */
export const showsService = signal(false);

export function JobPage({ id }: { id: string }): JSX.Element {
  const { data: view, error } = useLive<JobView>(`/jobs/${path(id)}`, oneJob(id));
  useMeasured(view);
  const ofService = !!view && isService(view.job.spec);
  useEffect(() => {
    showsService.value = ofService;
    return () => { showsService.value = false; };
  }, [ofService]);
  const saves = view && Number(view.job.saved_ms) > 0;
  const checkpoints = useLive<{ checkpoints: Checkpoint[] }>(saves ? `/jobs/${path(id)}/checkpoints` : null, oneJob(id)).data?.checkpoints ?? [];
  const nodes = useLive<{ nodes: NodeView[] }>(view && view.tasks.length + view.replicas.length > 0 ? only('/nodes', 'nodes.node.id', 'nodes.node.name') : null, slowly).data?.nodes ?? [];
  if (!view) return <main><h1><Text of={id} /></h1><Missing error={error} what="the job" /></main>;
  const names = new Map(nodes.map((n) => [n.node.id, n.node.name]));
  const service = isService(view.job.spec);
  const state = service ? standing(view) : stateWithProblem(view.job.state, view.problem);
  const failures = stateOf(view.job) === 'failed' || (!!view.job.spec.array && view.job.copies_failed > 0);
  return <main class={isDiverged(view.problem) ? 'diverged' : ''}>
    <p class="crumbs">{service ? <a href="/services">Services</a> : <a href="/">Jobs</a>}</p>
    <div class="head"><h1><Text of={view.job.id} /> <State name={state} /></h1><Actions view={view} /></div>
    <Standing view={view} />
    {failures && <Failures view={view} />}
    <TrackerLinks view={view} />
    {view.site_run && <Rounds view={view} />}
    {view.job.spec.array && <ArrayRuns array={view.job} />}
    {service && <ServicePanel view={view} names={names} />}
    <OwnedServices ids={view.service_ids ?? []} />
    <Curves view={view} />
    <Evaluations view={view} />
    {view.tasks.length > 0 && <Ranks view={view} names={names} />}
    {view.job.spec.cron && <ChildJobs parent={view.job} />}
    <Timeline view={view} checkpoints={checkpoints} names={names} />
    <Checkpoints list={checkpoints} />
    <section><h2>Details</h2><JobSource spec={view.job.spec} /><Facts view={view} />
      <details><summary>Job spec (JSON)</summary><pre tabIndex={0}><Text of={JSON.stringify(bare(view.job.spec), null, 2)} /></pre></details>
    </section>
    <section class="byhand"><h2>CLI commands</h2><Command line={`llmos why ${quoted(view.job.id)}`} /> <Command line={`llmos logs -f ${quoted(view.job.id)}`} /></section>
  </main>;
}
