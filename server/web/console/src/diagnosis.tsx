// Shows the server's diagnosis of a job that failed, diverged or is stalled. llmos why prints the same text.
import type { JSX } from 'preact';
import { useEffect, useState } from 'preact/hooks';

import { call, path } from './api';
import { count, printed } from './format';
import { slowly, useLive } from './live';
import { LastWords } from './logs';
import { attemptsOf, isParent, rankOf } from './model';
import { Ago, Text } from './parts';
import type { FailureGroup } from './run_types';
import type { Explanation, JobView } from './types';
import { Message } from './users';

const maxIndexText = 60;

interface LoggedExplanation {
  explanation: Explanation | null;
  loading: boolean;
  /** True if the job has changed since the request. */
  outdated: boolean;
  reload: () => void;
}

/**
 * Requests the explanation with log lines once, and again only on reload, because the servers audit
 * every read of another user's log.
 */
function useLoggedExplanation(id: string, version: string): LoggedExplanation {
  const [requested, setRequested] = useState({ version });
  const [result, setResult] = useState<{ explanation: Explanation | null } | null>(null);
  useEffect(() => {
    const abort = new AbortController();
    call<Explanation>('GET', `/jobs/${path(id)}:explain?logs=true`, { signal: abort.signal })
      .catch(() => null)
      .then((explanation) => abort.signal.aborted || setResult({ explanation }));
    return () => abort.abort();
  }, [id, requested]);
  return { explanation: result?.explanation ?? null, loading: !result, outdated: requested.version !== version || result?.explanation === null, reload: () => setRequested({ version }) };
}

function LogLines({ group }: { group: FailureGroup }): JSX.Element | null {
  if (group.log.length === 0) return null;
  return <pre class="words" tabIndex={0} aria-label={`Last log lines of rank ${group.rank} of ${group.job_id}`}>
    {group.log.map((line, i) => <span key={i} class={line.trim() === group.error_line ? 'bad-text' : ''}>{printed(line)}{'\n'}</span>)}
  </pre>;
}

/** Shows the array jobs that failed for one cause. */
function Cause({ group }: { group: FailureGroup }): JSX.Element {
  const indices = group.indices.length > maxIndexText ? `${group.indices.slice(0, group.indices.lastIndexOf(',', maxIndexText))},…` : group.indices;
  return <div class="cause">
    <p><b>{count(group.count, 'job')}</b> ({group.count === 1 ? 'index' : 'indices'} {indices}): <Message of={group.reason} /></p>
    {group.error_line && <p><code class="bad-text">{printed(group.error_line)}</code></p>}
    <details><summary>End of the log of <Text of={group.job_id} /></summary>
      <LogLines group={group} />
      <p><a href={`/jobs/${path(group.job_id)}/logs?rank=${group.rank}`}>View the whole log</a></p>
    </details>
  </div>;
}

/** Explains a failed job, or the failed jobs of an array. */
export function Failures({ view }: { view: JobView }): JSX.Element | null {
  const { job } = view;
  const failed = job.state === 'JOB_STATE_FAILED';
  const { explanation, loading, outdated, reload } = useLoggedExplanation(job.id, `${job.copies_failed} ${failed}`);
  const groups = explanation?.failures ?? [];
  if (!failed && groups.length === 0 && !outdated) return null;
  const current = outdated ? null : explanation;
  const rank = rankOf(view.attempt?.cause_task ?? '');
  return <div class="note bad">
    <p class="lead">{failed ? <Message of={current?.reason || job.reason} /> : 'Failures by cause'}</p>
    {failed && current?.remedy && <p class="sentence"><Message of={current.remedy} /></p>}
    {failed && <p>Failed <Ago ms={job.finished_ms} />{attemptsOf(job) > 1 && <>, after {count(attemptsOf(job), 'attempt')}</>}. {rank >= 0 && <a href={`/jobs/${path(job.id)}/logs?rank=${rank}`}>View the log of rank {rank}</a>}</p>}
    {groups.map((group) => (group.indices ? <Cause key={group.job_id} group={group} /> : <LogLines key={group.job_id} group={group} />))}
    {!loading && groups.length === 0 && !isParent(job.spec) && <LastWords id={job.id} rank={Math.max(0, rank)} />}
    {outdated && <p><button type="button" class="small" onClick={reload}>Update the causes</button></p>}
  </div>;
}

/** Shows the reason and the remedy for a job that has diverged or is stalled. */
export function ProblemText({ view }: { view: JobView }): JSX.Element {
  const { data } = useLive<Explanation>(`/jobs/${path(view.job.id)}:explain`, (c) => c.job_ids.includes(view.job.id) || slowly(c));
  return <>
    <p class="lead"><Message of={view.problem?.text ?? data?.reason ?? ''} /></p>
    {data?.remedy && <p class="sentence"><Message of={data.remedy} /></p>}
  </>;
}
