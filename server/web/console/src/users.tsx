// Shows user names in place of the user IDs that the API returns.
import { signal } from '@preact/signals';
import type { JSX } from 'preact';

import { Refused, call, session } from './api';
import { plain } from './format';

const idsPerRequest = 100; // keeps the URL short; the API accepts 1,000
const maxCachedIDs = 10_000;
const retryAfterMS = 5000;

/** Matches the generated user IDs: of a token login, of the first administrator and of a single sign-on user. */
const userIDPattern = /(?<![\w-])(?:(?:u|admin)-[0-9a-f]{12}|p-[0-9a-f]{20})(?![\w-])/g;

const names = signal<ReadonlyMap<string, string>>(new Map());
const callerID = signal('');
const requested = new Set<string>();
const queued: string[] = [];

function requestNames(ids: string[]): Promise<{ caller: string; names: Record<string, string> }> {
  return call('GET', `/users:names?${new URLSearchParams(ids.map((id) => ['name_ids', id]))}`);
}

async function fetchQueuedNames(): Promise<void> {
  while (queued.length > 0) {
    const ids = queued.splice(0, idsPerRequest);
    try {
      const response = await requestNames(ids);
      callerID.value = response.caller;
      names.value = new Map([...names.value, ...Object.entries(response.names)]);
    } catch (err) {
      // After a temporary error, a later render requests the IDs again. After any other error, the page shows the IDs.
      if (err instanceof Refused && err.passing) window.setTimeout(() => ids.forEach((id) => requested.delete(id)), retryAfterMS);
    }
  }
}

/** Returns a user's name, or the ID until the name is known. The calling component then renders again. */
export function userName(id: string): string {
  if (id && !requested.has(id) && requested.size < maxCachedIDs) {
    requested.add(id);
    if (queued.push(id) === 1) queueMicrotask(() => void fetchQueuedNames());
  }
  return names.value.get(id) ?? id;
}

/** Returns the signed-in user's ID. Until the first lookup, it returns the session's member ID or name. */
export const currentUser = (): string => callerID.value || (session.value?.user ?? '');

/** Replaces the user IDs in a server message with names. */
export const withUserNames = (message: string): string => message.replace(userIDPattern, userName);

export const User = ({ id }: { id: string }): JSX.Element => <bdi title={id}>{plain(userName(id))}</bdi>;

/** Shows a server message as plain text, with user names. */
export const Message = ({ of }: { of: string }): JSX.Element => <bdi>{plain(withUserNames(of))}</bdi>;
