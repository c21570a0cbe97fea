// Lists volumes, and lets a user download or delete them.
import type { JSX } from 'preact';

import { call, path } from './api';
import { bytes, capitalize, whole, word } from './format';
import { anything, useLive } from './live';
import { Ago, Filter, Missing, State, Text, mayChange, propose, quoted } from './parts';
import { choose, chosen } from './route';
import { Pager, chosenPage, compareKeys } from './table';

interface VolumeView {
  volume: {
    definition: { id: string; name: string; queue: string; personal: boolean; limit_bytes: string };
    writer: { job_id: string } | null;
    version: string;
    save_error: string;
    used_bytes: string;
  };
  status: string;
  reason: string;
  remedy: string;
  versions: { version: string; created_ms: string; volume: { set_aside: boolean; unclean: boolean } | null }[];
  protected_version: string;
  protected_ms: string;
  owner_name: string;
}

const maxVolumes = 1000;
const pageSize = 50;

function proposeDeletion({ volume, owner_name }: VolumeView): void {
  const { id, name, queue } = volume.definition;
  propose({
    title: `Delete volume ${name}`,
    ends: <p>
      This deletes all files and versions of the volume that <Text of={owner_name} /> created in queue <Text of={queue} />.
      You cannot undo this.
    </p>,
    line: `llmos volume rm ${quoted(id)}`,
    verb: 'Delete',
    danger: true,
    run: () => call('DELETE', `/volumes/${path(id)}`),
  });
}

/** Links to a stored version. Version 0 selects the newest files, and the server rejects it if they are not stored. */
function Download({ view, version, text }: { view: VolumeView; version: string; text: string }): JSX.Element {
  const { id, name } = view.volume.definition;
  const address = `/api/v1/volumes/${path(id)}/files?version=${version}`;
  return <a class="button" href={address} download aria-label={`${text} of ${name}`}>{text}</a>;
}

function History({ view }: { view: VolumeView }): JSX.Element | null {
  const history = view.versions.filter((v) => v.version !== view.volume.version && !v.volume?.set_aside);
  if (history.length === 0) return null;
  return <details>
    <summary>History ({history.length})</summary>
    {history.map((v) => <p key={v.version}>
      <Download view={view} version={v.version} text={`Version ${v.version}`} />
      {' '}<Ago ms={v.created_ms} />{v.volume?.unclean && ', after a crash'}
    </p>)}
  </details>;
}

function Actions({ view }: { view: VolumeView }): JSX.Element {
  const { definition, version, writer } = view.volume;
  // The text names the version if a node may have newer files, so that a user does not take it for the newest.
  const isNewest = !writer && view.status !== 'VOLUME_STATUS_UNCONFIRMED';
  const others = view.versions.filter((v) => (v.version === version ? !isNewest : v.volume?.set_aside));
  return <div class="actions">
    {isNewest && version !== '0' && <Download view={view} version="0" text="Download files" />}
    {others.map((v) => <Download key={v.version} view={view} version={v.version} text={`Download version ${v.version}`} />)}
    {mayChange() &&
      <button type="button" class="small" aria-label={`Delete ${definition.name}`} onClick={() => proposeDeletion(view)}>Delete</button>}
  </div>;
}

function Status({ view }: { view: VolumeView }): JSX.Element {
  const { save_error, writer } = view.volume;
  const setAside = view.versions.filter((v) => v.volume?.set_aside);
  const needsAction = Boolean(save_error) || !['VOLUME_STATUS_IN_USE', 'VOLUME_STATUS_STORING'].includes(view.status);
  return <>
    <State name={word(view.status, 'VOLUME_STATUS_')} />
    {writer && <> <a href={`/jobs/${path(writer.job_id)}`}><Text of={writer.job_id} /></a></>}
    {view.reason && <p><Text of={capitalize(view.reason)} /></p>}
    {view.remedy && needsAction && <p class="faint"><Text of={capitalize(view.remedy)} /></p>}
    {setAside.map((v) => <p key={v.version} class="faint">Version {v.version} has files that a recovery has set aside.</p>)}
  </>;
}

function Row({ view }: { view: VolumeView }): JSX.Element {
  const { definition, used_bytes } = view.volume;
  return <tr>
    <td><Text of={definition.name} />{definition.personal && <span class="faint"> personal</span>}</td>
    <td class="some"><Text of={definition.queue} /></td>
    <td class="some"><Text of={view.owner_name} /></td>
    <td class="status"><Status view={view} /></td>
    <td class="number some">{bytes(used_bytes)} of {bytes(definition.limit_bytes)}</td>
    <td class="number some">{view.protected_version === '0' ? 'never' : <Ago ms={view.protected_ms} />}</td>
    <td><Actions view={view} /><History view={view} /></td>
  </tr>;
}

function compareVolumes(a: VolumeView, b: VolumeView): number {
  const first = a.volume.definition;
  const second = b.volume.definition;
  return compareKeys(first.queue, second.queue, 1) || compareKeys(first.name, second.name, 1);
}

function VolumeTable({ volumes }: { volumes: VolumeView[] }): JSX.Element {
  if (volumes.length === 0) return <div class="empty">
    <p>No volumes found.</p>
    <p class="faint">A volume is a directory that outlives jobs. To create a volume, run <code>llmos volume create NAME</code>.</p>
  </div>;
  const pages = Math.ceil(volumes.length / pageSize);
  const first = (chosenPage('page', pages) - 1) * pageSize;
  return <>
    <table class="list volumes">
      <thead><tr>
        <th scope="col">Volume</th><th scope="col" class="some">Queue</th><th scope="col" class="some">Owner</th><th scope="col">Status</th>
        <th scope="col" class="number some">Used</th><th scope="col" class="number some">Stored</th><th scope="col">Actions</th>
      </tr></thead>
      <tbody>{volumes.slice(first, first + pageSize).map((view) => <Row key={view.volume.definition.id} view={view} />)}</tbody>
    </table>
    <Pager parameter="page" pages={pages} nouns="volumes" />
  </>;
}

export function VolumesPage(): JSX.Element {
  const query = new URLSearchParams({ after: chosen('cursor'), limit: String(maxVolumes) });
  const { data, error } = useLive<{ volumes: VolumeView[]; more: boolean }>(`/volumes?${query}`, anything);
  const shown = data?.volumes.filter((view) => view.volume.definition.name.includes(chosen('name'))).toSorted(compareVolumes);
  const nextPage = choose({ cursor: data?.volumes.at(-1)?.volume.definition.id ?? '', page: '' });
  return <main>
    <h1>Volumes</h1>
    <div class="filters"><Filter name="name" label="Filter by name" /></div>
    {shown ? <VolumeTable volumes={shown} /> : <Missing error={error} what="volumes" />}
    {data?.more && <p class="more"><a href={nextPage}>Search the next {whole(maxVolumes)} volumes</a></p>}
  </main>;
}
