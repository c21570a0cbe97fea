// Lists the versions of one artifact, with the jobs that made them and the jobs that use them.
import type { JSX } from 'preact';

import { only } from './api';
import { type ArtifactVersion, type ArtifactView, type Artifacts, artifactAPIPath, producerOf, versionName } from './artifact_model';
import { Consumers, Copies, Origin, Tags, maxFinishedJobs, useConsumers } from './artifact_parts';
import { bytes, count, whole } from './format';
import { latestText } from './health';
import { anything, slowly, useLive } from './live';
import { Ago, Command, Failure, Missing, Text, quoted } from './parts';
import { chosen } from './route';
import type { Metric, MetricSummary } from './run_types';
import { Pager, chosenPage } from './table';
import type { Jobs } from './types';
import { User } from './users';

const pageSize = 25;
const maxShownMetrics = 4;

/** Returns the metrics of the jobs that made versions. The server omits jobs that the user cannot see. */
function useProducerMetrics(versions: ArtifactVersion[]): Map<string, MetricSummary | null | undefined> {
  const ids = new Set(versions.map(producerOf).filter(Boolean));
  const query = new URLSearchParams([...ids].map((id) => ['jobs', id]));
  const { data } = useLive<Jobs>(ids.size > 0 ? only(`/jobs?all=true&brief=true&${query}`, 'jobs.job.id', 'jobs.metrics') : null, slowly);
  return new Map(data?.jobs.map((view) => [view.job.id, view.metrics]));
}

const metricOrder = (metric: Metric): number => (/loss|acc/i.test(metric.name) ? 0 : 1);

/** Shows the last values of a job's metrics. Losses and accuracies come first. */
function Metrics({ summary }: { summary: MetricSummary | null | undefined }): JSX.Element | null {
  if (!summary?.metrics.length) return null;
  const shown = summary.metrics.toSorted((a, b) => metricOrder(a) - metricOrder(b)).slice(0, maxShownMetrics);
  const text = shown.map((metric) => `${metric.name} ${latestText(metric)}`).join(', ');
  return <div class="why"><Text of={text} /> at step {whole(Number(summary.step))}</div>;
}

function Versions({ view }: { view: ArtifactView }): JSX.Element {
  const { name, tags } = view.artifact;
  const pages = Math.ceil(view.versions.length / pageSize);
  const first = (chosenPage('page', pages) - 1) * pageSize;
  const versions = view.versions.slice(first, first + pageSize);
  const metrics = useProducerMetrics(versions);
  const { data: consumers, error } = useConsumers();
  return <section>
    <h2>Versions <span class="faint">{whole(view.versions.length)} total</span></h2>
    {error && <Failure fault={error.fault} />}
    <table class="list artifacts">
      <thead><tr>
        <th scope="col">Version</th><th scope="col">Source</th><th scope="col">Used by</th>
        <th scope="col" class="number">Size</th><th scope="col" class="number some">Copies</th><th scope="col" class="number some">Created</th>
      </tr></thead>
      <tbody>{versions.map((v) => <tr key={v.version}>
        <td>
          <b>{v.version}</b><Tags names={tags.filter((tag) => tag.version === v.version).map((tag) => tag.name)} />
          {v.pin && <div class="why">pinned</div>}
        </td>
        <td class="wide"><Origin version={v} /><Metrics summary={metrics.get(producerOf(v))} /></td>
        <td>{consumers && <Consumers list={[...consumers.get(versionName({ name, version: v.version }))?.values() ?? []]} />}</td>
        <td class="number">{bytes(v.size_bytes)}<div class="why">{count(v.files, 'file')}</div></td>
        <td class="number some"><Copies version={v} /></td>
        <td class="number some"><Ago ms={v.created_ms} /><div class="why"><User id={v.user} /></div></td>
      </tr>)}</tbody>
    </table>
    <Pager parameter="page" pages={pages} nouns="versions" />
    <p class="faint">The "Used by" column covers all unfinished jobs and the newest {whole(maxFinishedJobs)} finished jobs.</p>
  </section>;
}

export function ArtifactPage({ name }: { name: string }): JSX.Element {
  const { data, error } = useLive<Artifacts>(artifactAPIPath(name, chosen('queue')), anything);
  const view = data?.artifacts[0];
  return <main>
    <p class="crumbs"><a href="/artifacts">Models and datasets</a></p>
    <h1><Text of={name} /></h1>
    {!view || error ? <Missing error={error} what="the artifact" /> : <>
      <dl class="facts">
        <div><dt>Owner</dt><dd><User id={view.artifact.owner} /></dd></div>
        <div><dt>Queue</dt><dd><Text of={view.artifact.queue || 'All queues'} /></dd></div>
      </dl>
      <Versions view={view} />
      <section class="byhand">
        <h2>CLI commands</h2>
        <Command line={`llmos data ls ${quoted(name)}`} /> <Command line={`llmos data pull ${quoted(name)} .`} />
      </section>
    </>}
  </main>;
}
