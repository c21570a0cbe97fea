// Lists the models and datasets that the cluster stores as artifacts.
import type { JSX } from 'preact';

import { only } from './api';
import { type ArtifactView, type Artifacts, type Consumer, artifactURL, versionName } from './artifact_model';
import { Consumers, Copies, Tags, useConsumers } from './artifact_parts';
import { bytes, whole } from './format';
import { anything, useLive } from './live';
import { ended } from './model';
import { Ago, Choice, Failure, Filter, Missing, Text } from './parts';
import { choose, chosen } from './route';
import { Pager, chosenPage } from './table';
import type { QueueView } from './types';

const maxArtifacts = 1000;
const pageSize = 50;
const versionFields = ['version', 'size_bytes', 'created_ms', 'node_ids'].map((name) => `artifacts.versions.${name}`);

/** Returns the unfinished jobs and services that read any version of an artifact. */
function activeConsumers(view: ArtifactView, byVersion: Map<string, Map<string, Consumer>>): Consumer[] {
  const byID = new Map<string, Consumer>();
  for (const { version } of view.versions) {
    for (const [id, consumer] of byVersion.get(versionName({ name: view.artifact.name, version })) ?? []) {
      if (!ended(consumer.job) && !byID.get(id)?.isServing) byID.set(id, consumer);
    }
  }
  return [...byID.values()];
}

function Row({ view, consumers }: { view: ArtifactView; consumers: Consumer[] | null }): JSX.Element {
  const { name, tags } = view.artifact;
  const latest = view.versions[0];
  return <tr>
    <td class="wide">
      <a class="row" href={artifactURL(name, chosen('queue'))}><Text of={name} /></a><Tags names={tags.map((tag) => tag.name)} />
    </td>
    <td>{consumers && <Consumers list={consumers} />}</td>
    <td class="number some">{whole(view.versions.length)}</td>
    <td class="number">{latest && bytes(latest.size_bytes)}</td>
    <td class="number some">{latest && <Copies version={latest} />}</td>
    <td class="number some">{latest && <Ago ms={latest.created_ms} />}</td>
  </tr>;
}

function ArtifactTable({ artifacts }: { artifacts: ArtifactView[] }): JSX.Element {
  const { data: consumers, error } = useConsumers();
  if (artifacts.length === 0) return <div class="empty">
    <p>No models or datasets found.</p>
    <p class="faint">To store a job's result, add <code>--save PATH</code> to <code>llmos run</code>. To upload files, run <code>llmos data push PATH NAME</code>.</p>
  </div>;
  const pages = Math.ceil(artifacts.length / pageSize);
  const first = (chosenPage('page', pages) - 1) * pageSize;
  return <>
    {error && <Failure fault={error.fault} />}
    <table class="list artifacts">
      <thead><tr>
        <th scope="col">Artifact</th><th scope="col">In use by</th><th scope="col" class="number some">Versions</th>
        <th scope="col" class="number">Latest size</th><th scope="col" class="number some">Copies</th><th scope="col" class="number some">Updated</th>
      </tr></thead>
      <tbody>{artifacts.slice(first, first + pageSize).map((view) => <Row key={view.artifact.name} view={view} consumers={consumers && activeConsumers(view, consumers)} />)}</tbody>
    </table>
    <Pager parameter="page" pages={pages} nouns="artifacts" />
  </>;
}

export function ArtifactsPage(): JSX.Element {
  const query = new URLSearchParams({ as_queue: chosen('queue'), after: chosen('cursor'), limit: String(maxArtifacts) });
  if (chosen('internal')) query.set('internal', 'true');
  const { data, error } = useLive<Artifacts>(only(`/artifacts?${query}`, 'more', 'artifacts.artifact', ...versionFields), anything);
  const queues = useLive<{ queues: QueueView[] }>('/queues', (c) => c.queues).data?.queues ?? [];
  const queueOptions = queues.map(({ queue }): [string, string] => [queue.name, queue.name]);
  const shown = data?.artifacts.filter((view) => view.artifact.name.includes(chosen('name')));
  return <main>
    <h1>Models and datasets</h1>
    <div class="filters">
      <Filter name="name" label="Filter by name" />
      {queues.length > 1 && <Choice name="queue" label="Queue" options={[['', 'Your queue'], ...queueOptions]} />}
      <Choice name="internal" label="Show" options={[['', 'Made by users'], ['true', 'Also code and environments']]} />
    </div>
    {shown ? <ArtifactTable artifacts={shown} /> : <Missing error={error} what="artifacts" />}
    {data?.more && <p class="more"><a href={choose({ cursor: data.artifacts.at(-1)?.artifact.name ?? '', page: '' })}>Search the next {whole(maxArtifacts)} artifacts</a></p>}
  </main>;
}
