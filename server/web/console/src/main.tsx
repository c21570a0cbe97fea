// The console's frame: who is signed in, where the page is, and what the cluster says of itself.
import { render } from 'preact';
import type { JSX } from 'preact';
import { useEffect, useState } from 'preact/hooks';

import '@xterm/xterm/css/xterm.css';
import 'uplot/dist/uPlot.min.css';

import './style.css';
import './runs.css';
import './overview.css';
import { faultOf, session, signIn, signOut, signedOut } from './api';
import { ArtifactPage } from './artifact';
import { ArtifactsPage } from './artifacts';
import { ComparePage } from './comparison';
import { setClock, span } from './format';
import { JobPage, showsService } from './job';
import { JobsPage } from './jobs';
import { anything, clock, follow, keepTime, silentSince, status, useLive } from './live';
import { LogPage } from './logs';
import { NewPage } from './new';
import { NodePage, NodesPage } from './nodes';
import { OverviewPage } from './overview';
import { Dialog, Text, keys } from './parts';
import { QueuesPage } from './queues';
import { followLinks, place } from './route';
import { ServicesPage } from './services';
import { ShellPage } from './shell';
import { SignInPage, callbackPath } from './sign_in';
import type { Status } from './types';
import { User, currentUser } from './users';
import { VolumesPage } from './volumes';

const pages: [path: string, name: string][] = [['/', 'Jobs'], ['/nodes', 'Nodes'], ['/queues', 'Queues'],
  ['/services', 'Services'], ['/artifacts', 'Models'], ['/volumes', 'Volumes'], ['/overview', 'Overview'], ['/new', 'New job']];

/** What is at the address, and its title. */
function found(): { name: string; tab: string; page: JSX.Element } {
  const [first = '', id = '', tab = ''] = place.value.path.split('/').slice(1).map((p) => { try { return decodeURIComponent(p); } catch { return p; } });
  if (first === '') return { name: 'Jobs', tab: '/', page: <JobsPage /> };
  if (first === 'jobs' && id && tab === 'logs') return { name: `${id}: logs`, tab: '/', page: <LogPage key={id} id={id} /> };
  if (first === 'jobs' && id) return { name: id, tab: showsService.value ? '/services' : '/', page: <JobPage key={id} id={id} /> };
  if (first === 'compare') return { name: 'Compare runs', tab: '/', page: <ComparePage /> };
  if (first === 'nodes' && id) return { name: id, tab: '/nodes', page: <NodePage key={id} id={id} /> };
  if (first === 'nodes') return { name: 'Nodes', tab: '/nodes', page: <NodesPage /> };
  if (first === 'queues') return { name: 'Queues', tab: '/queues', page: <QueuesPage /> };
  if (first === 'services') return { name: 'Services', tab: '/services', page: <ServicesPage /> };
  if (first === 'artifacts' && id) return { name: id, tab: '/artifacts', page: <ArtifactPage key={id} name={id} /> };
  if (first === 'artifacts') return { name: 'Models and datasets', tab: '/artifacts', page: <ArtifactsPage /> };
  if (first === 'volumes') return { name: 'Volumes', tab: '/volumes', page: <VolumesPage /> };
  if (first === 'overview') return { name: 'Overview', tab: '/overview', page: <OverviewPage /> };
  if (first === 'new') return { name: 'New job', tab: '/new', page: <NewPage /> };
  if (first === 'shell' && id) return { name: `${id}: shell`, tab: '/', page: <ShellPage key={id} id={id} /> };
  return { name: 'Page not found', tab: '', page: <main><h1>Page not found</h1><p><a href="/">Go to the job list</a></p></main> };
}

/** Says when nobody answers, and for how long. */
function Silence(): JSX.Element | null {
  const since = silentSince.value;
  return since ? <p class="lost" role="status">No response from the cluster for {span(clock.value - since)}. The data on this page may be out of date. Reconnecting…</p> : null;
}

function Frame(): JSX.Element {
  const { data } = useLive<Status>('/status', anything);
  const { name, tab, page } = found();
  const [signOutError, setSignOutError] = useState('');
  useEffect(() => { document.title = `${name} – ${data?.name || 'llmos'}`; }, [name, data?.name]);
  useEffect(() => {
    status.value = data;
    if (data) setClock(Number(data.clock_ms));
  }, [data]);
  return <>
    <header>
      <a class="hidden" href="#content">Skip to main content</a>
      <a class="mark" href="/"><img src="/icon.svg" alt="" width="18" height="18" /> <Text of={data?.name || 'llmos'} /></a>
      <nav aria-label="Main navigation">{pages.map(([path, text]) => <a key={path} href={path} aria-current={path === tab ? 'page' : undefined}>{text}</a>)}</nav>
      {session.value && <span class="user faint"><User id={currentUser()} />{session.value.read_only && ' (read-only)'}</span>}
      {session.value?.can_sign_out && <button type="button" class="small" onClick={() => { signOut().catch((err: unknown) => setSignOutError(faultOf(err).message)); }}>Sign out</button>}
    </header>
    {signOutError && <p class="lost" role="alert">You are still signed in, because the sign-out failed: <Text of={signOutError} /></p>}
    <Silence />
    {data?.invariant_fault && <p class="lost" role="alert">The cluster state failed a consistency check: <Text of={data.invariant_fault} /></p>}
    <div id="content" tabIndex={-1}>{page}</div>
    <Dialog />
  </>;
}

const App = (): JSX.Element => (signedOut.value ? <SignInPage /> : <Frame />);

async function start(): Promise<void> {
  followLinks();
  addEventListener('keydown', keys);
  addEventListener('hashchange', () => { if (location.hash.length > 20) { signedOut.value = null; void signIn(); } });
  const root = document.getElementById('page');
  if (location.pathname === callbackPath) {
    if (root) render(<SignInPage />, root);
    return;
  }
  await signIn();
  if (!signedOut.value) follow();
  keepTime();
  if (root) render(<App />, root);
}

void start();
