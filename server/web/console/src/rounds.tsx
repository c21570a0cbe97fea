// Shows the rounds of a job that trains across sites. The server writes the text, which llmos why also prints.
// server/jobreport/rounds.go defines the form of the lines.
import type { JSX } from 'preact';

import { path } from './api';
import { bytes, capitalize, count, span, whole } from './format';
import { oneJob, useLive } from './live';
import { ended } from './model';
import { Missing, State, Text } from './parts';
import type { Explanation, JobView, SiteRun } from './types';

const roundLine = /^(round \d+|stored rounds): /;
const siteLine = /^site (\d+): ([^;]+);[^;]+(?:; (.+))?$/;
const missingWeights = /^(the run cannot continue|the shared weights of round)[^;]+/;

/** Reports whether a detail of an explanation belongs to the Rounds section. */
export const isRoundsDetail = (line: string): boolean => roundLine.test(line) || siteLine.test(line);

interface SiteStatus { index: number; status: string; notice: string }

function parseSites(details: string[]): SiteStatus[] {
  const matches = details.map((line) => siteLine.exec(line)).filter((match) => match !== null);
  const sites = matches.map(([, index, status, notice]) => ({ index: Number(index), status: status ?? '', notice: notice ?? '' }));
  return sites.toSorted((a, b) => a.index - b.index);
}

function SiteRow({ site, run, pageJob }: { site: SiteStatus; run: SiteRun; pageJob: string }): JSX.Element {
  const record = run.sites.find((s) => s.index === site.index);
  const job = record?.job_id ?? `${run.job_id}_${site.index}`;
  const lastRound = Number(record?.member_round ?? 0);
  return <tr class={job === pageJob ? 'chosen' : ''}>
    <td><a href={`/jobs/${path(job)}`}>Site&nbsp;{site.index}</a></td>
    <td><State name={site.status} />{site.notice && <div class="why"><Text of={capitalize(site.notice)} /></div>}</td>
    <td class="number some">{lastRound > 0 ? whole(lastRound) : '–'}</td>
    <td class="number">{span(Number(record?.waited_ms ?? 0))}</td>
    <td class="number">{bytes(record?.sent_bytes ?? 0)}</td>
  </tr>;
}

export function Rounds({ view, run }: { view: JobView; run: SiteRun }): JSX.Element {
  const { job } = view;
  const { data, error } = useLive<Explanation>(`/jobs/${path(job.id)}:explain`, oneJob(job.id));
  if (!data) return <section><h2>Rounds</h2><Missing error={error} what="the rounds" /></section>;
  const sites = parseSites(data.details);
  // The page already shows the reason of a pending or failed job.
  const showsReason = job.state === 'JOB_STATE_PENDING' || job.state === 'JOB_STATE_FAILED';
  const problem = showsReason ? undefined : missingWeights.exec(data.reason)?.[0];
  return <section>
    <h2>Rounds <span class="faint">{count(sites.length, 'site')}</span></h2>
    {problem && <div class={`note ${ended(job) ? '' : 'bad'}`}>
      <p class="lead"><Text of={problem} /></p>
      <p class="sentence"><Text of={data.remedy} /></p>
    </div>}
    {data.details.filter((line) => roundLine.test(line)).map((line, i) => <p key={i}><Text of={capitalize(line)} /></p>)}
    <table class="list" aria-label="Sites">
      <thead><tr>
        <th scope="col">Site</th>
        <th scope="col">Status</th>
        <th scope="col" class="number some">Last round as a member</th>
        <th scope="col" class="number">Total wait</th>
        <th scope="col" class="number">Total sent</th>
      </tr></thead>
      <tbody>{sites.map((site) => <SiteRow key={site.index} site={site} run={run} pageJob={job.id} />)}</tbody>
    </table>
  </section>;
}
