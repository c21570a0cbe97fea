// The sign-in page, and the browser's part of single sign-on (SSO). server/web/sso.go describes the protocol.
import type { JSX } from 'preact';
import { useEffect, useState } from 'preact/hooks';

import { Refused, callSSO, faultOf, signedOut } from './api';
import { Failure, Text } from './parts';
import type { Fault } from './types';

/** The path to which the identity provider redirects the browser. */
export const callbackPath = '/sso/callback';

const noCredentials = 'the request has no credentials'; // the normal state on a first visit
const maxFailures = 5; // consecutive transient errors
const retrySeconds = 2;
const slowDownSeconds = 5; // RFC 8628, section 3.5
const maxPollSeconds = 60;

/** The response to the start of a sign-in. Only the device flow sets the fields after url. */
interface Started { url: string; user_code?: string; state?: string; poll_seconds?: number }
interface Finished { status: 'signed_in' | 'authorization_pending' | 'slow_down'; return_path?: string }

type Step = { name: 'ready' | 'starting' | 'finishing' } | { name: 'device'; started: Started };

const pause = (seconds: number): Promise<void> => new Promise((resolve) => { setTimeout(resolve, Math.min(seconds, maxPollSeconds) * 1000); });

/** Sends the provider's response or a poll to the server, and retries transient errors. */
async function finish(response: Record<string, string>, cancelled: AbortSignal, seconds: number): Promise<Finished> {
  for (let failures = 1; ; failures++) {
    try {
      return await callSSO<Finished>('/finish', response, cancelled);
    } catch (err) {
      if (!(err instanceof Refused && err.passing) || failures === maxFailures) throw err;
    }
    await pause(seconds);
  }
}

/** Polls until the user confirms the code. The server ends the loop with an error when the sign-in expires. */
async function finishDeviceFlow(started: Started, cancelled: AbortSignal): Promise<void> {
  let seconds = started.poll_seconds ?? slowDownSeconds;
  for (;;) {
    await pause(seconds);
    const { status } = await finish({ state: started.state ?? '' }, cancelled, seconds);
    if (status === 'signed_in') return location.reload();
    if (status === 'slow_down') seconds += slowDownSeconds;
  }
}

/** Passes the provider's redirect to the server, and opens the page that the user requested. */
async function finishRedirectFlow(cancelled: AbortSignal): Promise<void> {
  const response = Object.fromEntries(new URLSearchParams(location.search));
  history.replaceState(null, '', rememberedPage()); // keeps the code out of the history, and lets a retry return to the page
  const finished = await finish(response, cancelled, retrySeconds);
  location.replace(location.origin + (finished.return_path ?? '/'));
}

const pageKey = 'llmos-sign-in-page';

/** Returns the page on which this tab last started a sign-in. */
function rememberedPage(): string {
  try {
    return location.origin + (sessionStorage.getItem(pageKey) ?? '/');
  } catch { // the browser blocks storage
    return '/';
  }
}

function rememberPage(): void {
  try {
    sessionStorage.setItem(pageKey, location.pathname + location.search);
  } catch { /* the browser blocks storage */ }
}

function DeviceCode({ started, cancel }: { started: Started; cancel: () => void }): JSX.Element {
  return <>
    <p>Open your identity provider and sign in there. If the provider shows or requests a code, use this code:</p>
    <p><code class="big"><Text of={started.user_code ?? ''} /></code></p>
    <p class="buttons"><a class="button main" href={started.url} target="_blank" rel="noopener noreferrer">Continue to {new URL(started.url).host}</a>
      <button type="button" onClick={cancel}>Cancel</button></p>
    <p class="faint" role="status">The provider opens in a new tab. This page continues after you allow access.</p>
  </>;
}

export function SignInPage(): JSX.Element {
  const [step, setStep] = useState<Step>({ name: location.pathname === callbackPath ? 'finishing' : 'ready' });
  const [hasSSO, setHasSSO] = useState<boolean | null>(null);
  const [failure, setFailure] = useState<Fault | null>(null);
  const fail = (err: unknown): void => { setFailure(faultOf(err)); setStep({ name: 'ready' }); };

  // llmos console responds with an error.
  useEffect(() => { callSSO<{ enabled: boolean }>('').then((sso) => setHasSSO(sso.enabled), () => setHasSSO(false)); }, []);
  useEffect(() => { document.title = 'Sign in – llmos'; }, []);
  useEffect(() => {
    const cancel = new AbortController();
    const report = (err: unknown): void => { if (!cancel.signal.aborted) fail(err); };
    if (step.name === 'finishing') finishRedirectFlow(cancel.signal).catch(report);
    if (step.name === 'device') finishDeviceFlow(step.started, cancel.signal).catch(report);
    return () => cancel.abort();
  }, [step]);

  const start = async (): Promise<void> => {
    setFailure(null);
    setStep({ name: 'starting' });
    const started = await callSSO<Started>('/start', { page: location.origin + location.pathname + location.search });
    if (started.state) return setStep({ name: 'device', started });
    rememberPage();
    setStep({ name: 'ready' }); // the Back button can restore this page
    location.assign(started.url);
  };

  if (step.name === 'finishing') return <main class="out"><h1>Sign in</h1><p role="status">Signing in…</p></main>;
  if (step.name === 'device') return <main class="out"><h1>Sign in</h1><DeviceCode started={step.started} cancel={() => setStep({ name: 'ready' })} /></main>;
  const reason = signedOut.value?.message;
  return <main class="out">
    <h1>Sign in</h1>
    {failure ? <Failure fault={failure} /> : reason && reason !== noCredentials && <p class="note warn"><Text of={reason} /></p>}
    {hasSSO && <p><button type="button" class="main" disabled={step.name === 'starting'} onClick={() => { start().catch(fail); }}>Sign in with SSO</button></p>}
    {hasSSO !== null && <>
      <p>{hasSSO ? 'To sign in with the CLI instead' : 'To sign in'}, run this command and open the link that it prints:</p>
      <p><code class="big">llmos console</code></p>
      {!hasSSO && <p>If you do not have the llmos CLI, ask an administrator to create a sign-in link with <code>llmos console link</code>.</p>}
    </>}
  </main>;
}
