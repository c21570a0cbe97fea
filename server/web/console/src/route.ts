// The address of the page: it holds all that is chosen, so that a link shows somebody else the same.
import { signal } from '@preact/signals';

export interface Place { path: string; query: URLSearchParams }

const here = (): Place => ({ path: location.pathname, query: new URLSearchParams(location.search) });

export const place = signal<Place>(here());

/** Goes to an address of the console. */
export function go(url: string, replace = false): void {
  if (replace) history.replaceState(null, '', url);
  else history.pushState(null, '', url);
  place.value = here();
  if (!replace) scrollTo(0, 0);
}

/** The present address with some of its choices changed; an empty one is left out. */
export function choose(changes: Record<string, string | string[]>): string {
  const query = new URLSearchParams(place.value.query);
  for (const [name, value] of Object.entries(changes)) {
    if (Array.isArray(value)) {
      query.delete(name);
      for (const each of value) query.append(name, each);
    } else if (value) query.set(name, value);
    else query.delete(name);
  }
  const text = query.toString();
  return place.value.path + (text ? '?' + text : '');
}

export const chosen = (name: string): string => place.value.query.get(name) ?? '';

export const chosenAll = (name: string): string[] => place.value.query.getAll(name).filter(Boolean);

/** Lets links within the console open without a new page. */
export function followLinks(): void {
  addEventListener('popstate', () => { place.value = here(); });
  document.addEventListener('click', (e) => {
    const link = (e.target as Element).closest?.('a');
    if (!link || e.defaultPrevented || e.button !== 0 || e.metaKey || e.ctrlKey || e.shiftKey || e.altKey) return;
    if (link.target || link.hasAttribute('download') || link.origin !== location.origin || link.pathname.startsWith('/api/')) return;
    e.preventDefault();
    if (link.pathname === location.pathname && link.search === location.search) { // an anchor of the page
      document.getElementById(link.hash.slice(1))?.focus();
      return;
    }
    go(link.pathname + link.search);
  });
}
