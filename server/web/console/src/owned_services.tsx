// Lists the services that a job owns on the job's page.
import type { JSX } from 'preact';

import { path } from './api';
import { anyJob, useLive } from './live';
import { weightsText } from './model';
import { State, Text } from './parts';
import { standing } from './services';
import type { JobView } from './types';

function ServiceRow({ id }: { id: string }): JSX.Element | null {
  const { data: view } = useLive<JobView>(`/jobs/${path(id)}`, anyJob);
  if (!view) return null;
  const { serving } = view.job;
  return <tr>
    <td><State name={standing(view)} /></td>
    <td class="wide"><a class="row" href={`/jobs/${path(id)}`}><Text of={serving?.owner?.name ?? id} /></a><div class="why"><Text of={weightsText(view.job)} /></div></td>
    <td class="number">{view.replicas.filter((r) => r.status?.ready).length} of {serving?.replicas ?? 0}</td>
  </tr>;
}

export function OwnedServices({ ids }: { ids: string[] }): JSX.Element | null {
  if (ids.length === 0) return null;
  return <section><h2>Services</h2><table class="list">
    <thead><tr><th scope="col">State</th><th scope="col">Service</th><th scope="col" class="number">Replicas ready</th></tr></thead>
    <tbody>{ids.map((id) => <ServiceRow key={id} id={id} />)}</tbody>
  </table></section>;
}
