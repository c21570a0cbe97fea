// Answers that stay true: a page asks once, and asks again when the cluster says that something of it has changed.
//
// A browser opens six connections to a server, over all its tabs. So one tab alone holds the stream of changes, which
// tells the others, and hidden tabs ask for nothing. While the stream is unavailable, the visible tabs ask every 2 s.
import { effect, signal } from '@preact/signals';
import { useEffect, useRef, useState } from 'preact/hooks';

import { Refused, heard, late, newer, signedOut, unheard } from './api';
import type { Change, Status } from './types';

const beatEvery = 2000;
const hurryEvery = 300; // the same after an election: the new leader learns in a moment how far jobs are
const hurryFor = 3000;
const hurryAgain = 30_000; // a cluster that is always slow is not asked more for it
const slow = 5; // beats between two looks at what measures of many jobs or nodes are
const hiddenFor = 30_000; // before a tab that nobody sees lets go of the stream
const refusedFor = 30_000; // before a server that gave no stream is asked again
const cutFor = 1000; // the same, when it gave one before
const retryLeast = 150; // milliseconds before a question without an answer is asked again, doubling
const retryMost = 600;
const readEvery = 200; // bytes in a millisecond, on average: what is large is asked for less often

/** A change, or a beat: how far jobs are is measured all the time, and no change of the cluster. */
export type News = Change & { beat?: number };

type Listener = (c: News | null) => void;

const listeners = new Set<Listener>();

/** Tells all that is on the page of a change; null: anything may have changed. */
function tell(c: News | null): void {
  for (const l of [...listeners]) l(c);
}

/** Has everything on the page asked for again, after an action of its own. */
export const refresh = (): void => tell(null);

let streaming = false; // changes are told by a server; else everything may have changed at each beat
let beat = 0;
let next = 0;
let hurried = 0; // when it began last

function goOn(): void {
  beat++;
  next = window.setTimeout(goOn, Date.now() - hurried < hurryFor ? hurryEvery : beatEvery);
  if (!document.hidden && !signedOut.value) tell(streaming ? { index: '', job_ids: [], jobs: false, nodes: false, queues: false, beat } : null);
}

/** Has the page look often for a moment. */
export function hurry(): void {
  if (Date.now() - hurried < hurryAgain) return;
  hurried = Date.now();
  clearTimeout(next);
  next = window.setTimeout(goOn, hurryEvery);
}

/** Follows the stream until `end` resolves. */
async function stream(channel: BroadcastChannel, end: Promise<void>): Promise<void> {
  const source = new EventSource('/api/v1/changes');
  let given = false;
  const broken = new Promise<void>((done) => {
    source.onmessage = (e: MessageEvent<string>) => {
      heard.value = Date.now();
      const c = JSON.parse(e.data) as Change;
      channel.postMessage(c);
      tell(c);
    };
    source.onopen = () => { streaming = given = true; channel.postMessage('open'); tell(null); };
    source.onerror = () => {
      streaming = false; // until it is open again
      channel.postMessage('cut');
      if (source.readyState === EventSource.CLOSED) window.setTimeout(done, given ? cutFor : refusedFor); // the server rejected the stream
    };
  });
  await Promise.race([broken, end]);
  source.close();
}

/** Begins to follow the cluster; called once. */
export function follow(): void {
  document.addEventListener('visibilitychange', () => { if (!document.hidden) tell(null); });
  next = window.setTimeout(goOn, beatEvery);
  effect(() => { if (late.value) hurry(); });
  if (!navigator.locks) return;
  const channel = new BroadcastChannel('llmos-changes');
  channel.onmessage = (e: MessageEvent<Change | 'open' | 'cut'>) => {
    streaming = e.data !== 'cut';
    if (streaming) heard.value = Date.now();
    if (!document.hidden) tell(typeof e.data === 'string' ? null : e.data);
  };
  const take = (): void => {
    const given = new AbortController();
    let release = (): void => {};
    const end = new Promise<void>((done) => { release = done; });
    let timer = 0;
    const seen = (): void => {
      clearTimeout(timer);
      if (document.hidden) timer = window.setTimeout(() => { given.abort(); release(); }, hiddenFor);
    };
    document.addEventListener('visibilitychange', seen);
    navigator.locks.request('llmos-changes', { signal: given.signal }, () => stream(channel, end)).catch(() => {}).finally(() => {
      document.removeEventListener('visibilitychange', seen);
      clearTimeout(timer);
      streaming = false;
      if (!document.hidden) take();
      else document.addEventListener('visibilitychange', take, { once: true });
    });
  };
  take();
}

export interface Live<T> { data: T | null; error: Refused | null }

/** Says of a change whether it touches an answer. */
export type Concerns = (c: News) => boolean;

export const slowly = (c: News): boolean => c.beat !== undefined && c.beat % slow === 0;

export const anyJob: Concerns = (c) => c.jobs || c.job_ids.length > 0 || slowly(c);
export const oneJob = (id: string): Concerns => (c) => c.jobs || c.job_ids.includes(id) || c.beat !== undefined;
export const anyNode: Concerns = (c) => c.nodes || slowly(c);
export const anything: Concerns = (c) => c.beat === undefined || slowly(c);

/** Asks for a path of the API, and again whenever it may have changed. An answer stays until there is a newer one. */
export function useLive<T>(path: string | null, concerns: Concerns, read = newer<T>): Live<T> {
  const [state, setState] = useState<Live<T> & { path: string | null }>({ path, data: null, error: null });
  const about = useRef(concerns);
  about.current = concerns;
  useEffect(() => {
    if (path === null) return;
    const gone = new AbortController();
    let running = false;
    let again = false;
    let timer = 0;
    let wait = retryLeast;
    let last = '';
    let size = 0; // of the last answer, which a server makes anew also to say that it is the same
    let due = 0; // before then news has to wait
    const load = async (): Promise<void> => {
      if (running) { again = true; return; }
      running = true;
      again = false;
      clearTimeout(timer);
      try {
        const answer = await read(path, last, gone.signal);
        wait = retryLeast;
        if (answer) {
          last = answer.tag;
          size = answer.size;
          setState({ path, data: answer.data, error: null });
        }
        due = Date.now() + size / readEvery;
      } catch (err) {
        if (gone.signal.aborted) return;
        if (err instanceof Refused && err.passing) {
          timer = window.setTimeout(load, wait);
          wait = Math.min(2 * wait, retryMost);
        } else if (err instanceof Refused) {
          last = '';
          setState((old) => ({ path, data: old.path === path ? old.data : null, error: err }));
        } else {
          throw err;
        }
      } finally {
        running = false;
      }
      if (again) void load();
    };
    const listener: Listener = (c) => {
      if (c && !about.current(c)) return;
      const rest = c ? due - Date.now() : 0; // after an action of the page nothing waits
      if (rest <= 0) { void load(); return; }
      clearTimeout(timer);
      timer = window.setTimeout(load, rest);
    };
    listeners.add(listener);
    void load();
    return () => {
      listeners.delete(listener);
      clearTimeout(timer);
      gone.abort();
    };
  }, [path]);
  return state.path === path ? state : { data: null, error: null };
}

/** How the cluster stands, as the frame of the page asks for it. */
export const status = signal<Status | null>(null);

/** The time that ages on the page are told by: it moves in steps, so that a page at rest costs nothing. */
export const clock = signal(Date.now());

/** Since when no server has answered; 0: they do. */
export const silentSince = signal(0);

const lookEvery = 1000; // whether servers answer
const stepEvery = 5000;
const silentAfter = 5000;

export function keepTime(): void {
  heard.subscribe(() => { silentSince.value = 0; }); // a page must not show new data below the outage warning
  setInterval(() => {
    if (document.hidden) return;
    const now = Date.now();
    silentSince.value = unheard.peek() && now - heard.peek() > silentAfter ? heard.peek() : 0;
    if (silentSince.peek() || now - clock.peek() >= stepEvery) clock.value = now;
  }, lookEvery);
}
