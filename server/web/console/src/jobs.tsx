// Jobs: what runs, what waits, and is mine all right?
import type { JSX } from 'preact';
import { useRef } from 'preact/hooks';

import { only, path } from './api';
import { capitalize, count, whole } from './format';
import { stateWithProblem } from './health';
import { useJobList } from './job_list';
import { CompareButton, SelectJob } from './job_selection';
import { ActiveLabels, LabelInput } from './label_filter';
import { anyJob, slowly, status, useLive } from './live';
import { ended, front, gpusText, isReplica, isService, part, sentence, stateOf, tone, when } from './model';
import { Bar, Choice, Filter, Missing, Moment, Option, State, Text } from './parts';
import { choose, chosen, chosenAll } from './route';
import type { JobView, Jobs, QueueView } from './types';
import { Message, User, currentUser, userName } from './users';

export const states: Record<string, string[]> = {
  unfinished: ['PENDING', 'RUNNING', 'STOPPING', 'SCHEDULED'],
  pending: ['PENDING'], running: ['RUNNING'], failed: ['FAILED'], succeeded: ['SUCCEEDED'], cancelled: ['CANCELLED'],
};

export const stateOptions: [string, string][] = [['', 'All states'], ...Object.keys(states).map((s): [string, string] => [s, capitalize(s)])];

/** Returns the ListJobs parameters for all filters except the state. */
function filters(more: Record<string, string>): URLSearchParams {
  const q = new URLSearchParams({ brief: 'true', gathered: 'true', ...more });
  const user = chosen('user');
  if (user) q.set('user', user === 'me' ? currentUser() || user : user);
  for (const name of ['name', 'queue']) if (chosen(name)) q.set(name, chosen(name));
  for (const label of chosenAll('label')) q.append('label', label);
  if (!chosen('helpers')) q.set('omit_helpers', 'true');
  return q;
}

const countedMost = 1000;

/**
 * Counts the rows that the list shows for a state, with the other filters unchanged. The cluster status cannot provide
 * these counts, because it includes every array job, every replica and the jobs that the user may not see.
 */
function StateCount({ state }: { state: string }): JSX.Element | null {
  const q = filters({ state, limit: String(countedMost) });
  const partial = useRef(false);
  const { data } = useLive<Jobs>(only(`/jobs?${q}`, 'more', 'jobs.job.state', 'jobs.job.parent', 'jobs.job.spec.service'), (c) => (partial.current ? slowly(c) : anyJob(c)));
  partial.current = !!data?.more;
  if (!data) return null;
  return <a href={choose({ state, before: '' })}>
    <b>{whole(data.jobs.filter((v) => stateOf(v.job) === state && !isReplica(v.job)).length)}{data.more && '+'}</b> {state}</a>;
}

/** Devices free and held, in one line. */
function Room(): JSX.Element | null {
  const data = status.value;
  if (!data) return null;
  const held = data.devices_total - data.devices_free;
  return <div class="room">
    {data.devices_total > 0 && <>
      <span><b>{data.devices_free}</b> of {count(data.devices_total, 'GPU')} free</span>
      <Bar part={held / data.devices_total} label={`${held} of ${data.devices_total} GPUs allocated or unavailable`} />
    </>}
    <StateCount state="running" /><StateCount state="pending" />
    <a href="/nodes" class={data.nodes_ready < data.nodes_total ? 'bad-text' : ''}><b>{data.nodes_ready}</b> of {count(data.nodes_total, 'node')} ready</a>
  </div>;
}

export function JobRow({ view, selectable }: { view: JobView; selectable: boolean }): JSX.Element {
  const { job } = view;
  const state = stateOf(job);
  const shown = stateWithProblem(view.job.state, view.problem);
  const done = ended(job) || isService(job.spec) ? -1 : part(front(view.progress));
  const at = when(view);
  return <tr class={tone(shown)}>
    {selectable && <td class="check"><SelectJob job={job} /></td>}
    <td><State name={shown} /></td>
    <td class="wide">
      <a class="row" href={`/jobs/${path(job.id)}`}><Text of={job.id} /></a>
      {done >= 0 && state === 'running' && <Bar part={done} label={`${Math.round(done * 100)}% of ${job.id} complete`} kind={shown === state ? '' : 'warn'} />}
      <div class="why"><Message of={sentence(view)} /></div>
    </td>
    <td class="number" data-label="GPUs">{gpusText(view)}</td>
    <td class="some"><Text of={job.spec.queue || 'default'} /></td>
    <td class="some"><User id={job.user} /></td>
    <td class="number time"><span class="faint">{at.label}</span> <Moment ms={at.ms} /></td>
  </tr>;
}

export function JobTable({ jobs, caption, selectable = false }: { jobs: JobView[]; caption: string; selectable?: boolean }): JSX.Element {
  return <table class="list">
    <caption class="hidden">{caption}</caption>
    <thead><tr>{selectable && <th scope="col"><span class="hidden">Compare</span></th>}<th scope="col">State</th><th scope="col">Job</th><th scope="col" class="number">GPUs</th><th scope="col" class="some">Queue</th><th scope="col" class="some">User</th><th scope="col" class="number">Time</th></tr></thead>
    <tbody>{jobs.map((v) => <JobRow key={v.job.id} view={v} selectable={selectable} />)}</tbody>
  </table>;
}

export function JobsPage(): JSX.Element {
  const filtered = ['state', 'user', 'queue', 'name', 'label'].some((name) => chosen(name));
  const omitNested = !filtered && !chosen('helpers'); // the parent's page lists the nested jobs
  const { data, error } = useJobList(filters(omitNested ? { omit_nested: 'true' } : {}), states[chosen('state')], chosen('before'));
  const queues = useLive<{ queues: QueueView[] }>('/queues?stale=true', (c) => c.queues).data?.queues ?? [];
  const user = chosen('user');
  return <main>
    <h1>Jobs</h1>
    <Room />
    <div class="filters">
      <Filter name="name" label="Filter by name" />
      <LabelInput />
      <Choice name="state" label="State" options={stateOptions} />
      <Choice name="user" label="User" options={[['', 'All users'], ['me', 'My jobs'], ...(user && user !== 'me' ? [[user, userName(user)] as [string, string]] : [])]} />
      {(queues.length > 1 || chosen('queue')) && <Choice name="queue" label="Queue" options={[['', 'All queues'], ...queues.map((q): [string, string] => [q.queue.name, q.queue.name])]} />}
      <Option name="helpers" label="Show helper jobs" />
      <CompareButton />
    </div>
    <ActiveLabels />
    {!data ? <Missing error={error} what="jobs" />
      : data.jobs.length === 0 ? <div class="empty">
        {filtered || chosen('before') ? <p>No jobs match the filters. <a href="/">Clear filters</a></p>
          : <><p>No jobs yet.</p><p><a class="button main" href="/new">Submit a job</a></p><p class="faint">Or run: <code>llmos run -- echo hello</code></p></>}
      </div>
      : <JobTable jobs={data.jobs} caption="Running, pending and finished jobs, each newest first" selectable />}
    {(chosen('before') || data?.next) && <p class="more">
      {chosen('before') && <a href={choose({ before: '' })}>First page</a>}
      {data?.next && <a href={choose({ before: data.next })}>Next page</a>}
    </p>}
  </main>;
}
