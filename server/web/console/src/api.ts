// Calls of the API. Each gives its answer, or throws a Refused with the sentence that the command line would print.
import { signal } from '@preact/signals';

import type { Fault, Session } from './types';

const patience = 12_000; // for one answer, in milliseconds; an election is shorter
const longPatience = 60_000; // for all of a log
const ssoPath = '/session/sso';

/** An answer that is a fault, or none at all. */
export class Refused extends Error {
  constructor(readonly status: number, readonly fault: Fault) {
    super(fault.message);
  }

  /** Nobody answered, or nobody leads: the same call may succeed in a moment. */
  get passing(): boolean {
    return this.status === 0 || this.status === 503 || this.status === 504;
  }
}

const silence: Fault = { kind: '', message: 'cannot reach any server', hint: 'check your connection to the cluster, and try again', field: '', line: 0 };

/** Who looks at the page; null: not known yet, or there is no door that would know. */
export const session = signal<Session | null>(null);

/** Set when the browser is not signed in, or is no longer. */
export const signedOut = signal<Fault | null>(null);

/** When a server last answered, by this machine's clock. */
export const heard = signal(Date.now());

/** Whether the newest question was asked in vain. Between two questions nobody is silent. */
export const unheard = signal(false);

/** When an answer last came late, or none did, as while servers elect a leader. */
export const late = signal(0);

const lateAfter = 700; // milliseconds; no election is shorter

interface Wish { body?: string; type?: string; key?: string; file?: string; accept?: string; patience?: number; signal?: AbortSignal }

/**
 * Waits for the headers or the body of a response. A connection can break or time out during either,
 * and both failures become the same temporary error.
 */
async function receive<T>(part: Promise<T>, cancelled?: AbortSignal): Promise<T> {
  try {
    return await part;
  } catch (err) {
    if (cancelled?.aborted) throw err;
    unheard.value = true;
    late.value = Date.now();
    throw new Refused(0, silence);
  }
}

async function readJSON<T>(answer: Response, cancelled?: AbortSignal): Promise<T> {
  const text = await receive(answer.text(), cancelled);
  return JSON.parse(text) as T;
}

async function ask(method: string, path: string, wish: Wish): Promise<Response> {
  const headers: Record<string, string> = {};
  if (wish.body !== undefined) headers['Content-Type'] = wish.type ?? 'application/json';
  if (wish.key) headers['Idempotency-Key'] = wish.key;
  if (wish.file) headers['Content-Disposition'] = `attachment; filename="${wish.file}"`; // names a job that has no name field
  if (wish.accept) headers['Accept'] = wish.accept;
  const limits = [AbortSignal.timeout(wish.patience ?? patience)];
  if (wish.signal) limits.push(wish.signal);
  const asked = performance.now();
  const request = fetch(path, { method, headers, body: wish.body ?? null, signal: AbortSignal.any(limits), redirect: 'error' });
  const answer = await receive(request, wish.signal);
  unheard.value = answer.status >= 500;
  if (unheard.value || performance.now() - asked > lateAfter) late.value = Date.now();
  if (answer.ok) {
    heard.value = Date.now();
    return answer;
  }
  let fault: Fault = { ...silence, message: `the server returned HTTP status ${answer.status}`, hint: '' };
  try {
    fault = ((await answer.json()) as { error: Fault }).error ?? fault;
  } catch { /* a proxy in between has its own words */ }
  if (answer.status === 401 && !path.startsWith(ssoPath)) signedOut.value = fault;
  if (answer.status < 500) heard.value = Date.now();
  throw new Refused(answer.status, fault);
}

/** One answer of the API, below /api/v1. */
export async function call<T>(method: string, path: string, wish: Wish = {}): Promise<T> {
  const answer = await ask(method, '/api/v1' + path, wish);
  return readJSON<T>(answer, wish.signal);
}

/** Returns a text response of the API, below /api/v1. */
export async function getText(path: string): Promise<string> {
  const answer = await ask('GET', '/api/v1' + path, {});
  return receive(answer.text());
}

/** A path that asks for some fields of its answer alone; the types say which exist. */
export const only = (path: string, ...fields: string[]): string => `${path}${path.includes('?') ? '&' : '?'}fields=${fields.join(',')}`;

/** An answer with its size, or null where it is still the one with this tag: then nothing of it is read. */
export async function newer<T>(path: string, tag: string, gone: AbortSignal): Promise<{ data: T; tag: string; size: number } | null> {
  const answer = await ask('GET', '/api/v1' + path, { signal: gone });
  const now = answer.headers.get('ETag') ?? '';
  if (now && now === tag) {
    if (answer.body) await receive(answer.body.cancel(), gone);
    return null;
  }
  const text = await receive(answer.text(), gone);
  return { data: JSON.parse(text) as T, tag: now, size: text.length };
}

/** Reads an answer of JSON lines while it comes, until `take` has had enough. */
export async function lines<T>(path: string, gone: AbortSignal, take: (line: T) => boolean): Promise<void> {
  const answer = await ask('GET', '/api/v1' + path, { accept: 'application/json', signal: gone, patience: longPatience });
  const reader = answer.body?.pipeThrough(new TextDecoderStream()).getReader();
  let rest = '';
  while (reader) {
    const { value, done } = await receive(reader.read(), gone);
    const parts = (rest + (value ?? '')).split('\n');
    rest = parts.pop() ?? '';
    for (const part of parts) {
      if (part && !take(JSON.parse(part) as T)) { await receive(reader.cancel(), gone); return; }
    }
    if (done) return;
  }
}

/** Sends a change as JSON. */
export function change<T>(path: string, body: unknown, method = 'POST'): Promise<T> {
  return call<T>(method, path, { body: JSON.stringify(body) });
}

/** Signs this browser in by the code behind the address, which is then taken out of it, and finds out who looks. */
export async function signIn(): Promise<void> {
  const code = location.hash.slice(1);
  if (/^[\w.-]{20,400}$/.test(code)) {
    history.replaceState(null, '', location.pathname + location.search);
    try {
      await ask('POST', '/session', { body: JSON.stringify({ code }) });
    } catch (err) {
      // A link that is opened again in the browser that it has let in does no harm.
      const known = await who();
      if (!known && err instanceof Refused) signedOut.value = err.fault;
      return;
    }
  }
  await who();
}

/** Revokes this browser's session, and reloads the page to discard the cluster's data. */
export async function signOut(): Promise<void> {
  await ask('DELETE', '/session', {});
  location.reload();
}

/** Calls a single sign-on endpoint. A call with a body is a POST, which can wait for the identity provider. */
export async function callSSO<T>(step: string, body?: Record<string, string>, cancelled?: AbortSignal): Promise<T> {
  const wish: Wish = body ? { body: JSON.stringify(body), patience: longPatience } : {};
  if (cancelled) wish.signal = cancelled;
  const answer = await ask(body ? 'POST' : 'GET', ssoPath + step, wish);
  return readJSON<T>(answer, cancelled);
}

async function who(): Promise<boolean> {
  try {
    const answer = await ask('GET', '/session', {});
    session.value = await readJSON<Session>(answer);
    return true;
  } catch {
    return false;
  }
}

export const path = encodeURIComponent;

/** What went wrong, for people. */
export function faultOf(err: unknown): Fault {
  if (err instanceof Refused) return err.fault;
  return { ...silence, message: err instanceof Error ? err.message : String(err), hint: '' };
}
