// Shows the rounds of a job that trains across sites. The server writes the text, which llmos why also prints.
import type { JSX } from 'preact';

import { path } from './api';
import { bytes, capitalize, count, span, whole } from './format';
import { oneJob, useLive } from './live';
import { ended } from './model';
import { Missing, State, Text } from './parts';
import type { Explanation, JobView, SiteReport } from './types';

function SiteRow({ site, pageJob }: { site: SiteReport; pageJob: string }): JSX.Element {
  const job = site.job_id;
  const lastRound = Number(site.member_round);
  return <tr class={job === pageJob ? 'chosen' : ''}>
    <td><a href={`/jobs/${path(job)}`}>Site&nbsp;{site.index}</a></td>
    <td><State name={site.status} />{site.notice && <div class="why"><Text of={capitalize(site.notice)} /></div>}</td>
    <td class="number some">{lastRound > 0 ? whole(lastRound) : '–'}</td>
    <td class="number">{span(Number(site.waited_ms))}</td>
    <td class="number">{bytes(site.sent_bytes)}</td>
  </tr>;
}

export function Rounds({ view }: { view: JobView }): JSX.Element {
  const { job } = view;
  const { data, error } = useLive<Explanation>(`/jobs/${path(job.id)}:explain`, oneJob(job.id));
  if (!data?.rounds) return <section><h2>Rounds</h2><Missing error={error} what="the rounds" /></section>;
  const sites = data.rounds.sites.toSorted((a, b) => a.index - b.index);
  // The page already shows the reason of a pending or failed job.
  const showsReason = job.state === 'JOB_STATE_PENDING' || job.state === 'JOB_STATE_FAILED';
  const problem = showsReason ? '' : data.rounds.problem;
  return <section>
    <h2>Rounds <span class="faint">{count(sites.length, 'site')}</span></h2>
    {problem && <div class={`note ${ended(job) ? '' : 'bad'}`}>
      <p class="lead"><Text of={problem} /></p>
      <p class="sentence"><Text of={data.remedy} /></p>
    </div>}
    {data.rounds.summary.map((line, i) => <p key={i}><Text of={capitalize(line)} /></p>)}
    <table class="list" aria-label="Sites">
      <thead><tr>
        <th scope="col">Site</th>
        <th scope="col">Status</th>
        <th scope="col" class="number some">Last round as a member</th>
        <th scope="col" class="number">Total wait</th>
        <th scope="col" class="number">Total sent</th>
      </tr></thead>
      <tbody>{sites.map((site) => <SiteRow key={site.index} site={site} pageJob={job.id} />)}</tbody>
    </table>
  </section>;
}
