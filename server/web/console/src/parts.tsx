// The small things that all pages are made of.
import { signal } from '@preact/signals';
import type { ComponentChildren, JSX, TargetedInputEvent } from 'preact';
import { useEffect, useRef, useState } from 'preact/hooks';

import { Refused, faultOf, session } from './api';
import { ago, moment, plain } from './format';
import { refresh } from './live';
import { tone } from './model';
import { choose, chosen, go } from './route';
import type { Fault } from './types';

/** A state, told by its word and a mark as well as by its colour. */
export const State = ({ name }: { name: string }): JSX.Element => <span class={`state ${tone(name)}`}>{name}</span>;

/** How much of something is taken. */
export function Bar({ part, label, kind = '' }: { part: number; label: string; kind?: string }): JSX.Element {
  return <progress class={`bar ${kind}`} max={1} value={Math.max(0, Math.min(1, part))} aria-label={label} />;
}

export const Ago = ({ ms }: { ms: number | string }): JSX.Element => <time title={new Date(Number(ms)).toLocaleString()}>{ago(ms)}</time>;
export const Moment = ({ ms, seconds = false }: { ms: number | string; seconds?: boolean }): JSX.Element => <time title={new Date(Number(ms)).toLocaleString()}>{moment(ms, seconds)}</time>;

/** A sentence of somebody else, which stays text. */
export const Text = ({ of }: { of: string }): JSX.Element => <bdi>{plain(of)}</bdi>;

export function Failure({ fault }: { fault: Fault }): JSX.Element {
  return <div class="note bad" role="alert">
    <p>{fault.line > 0 && <>Line {fault.line}: </>}{fault.field && <code>{fault.field}</code>}{fault.field && ': '}<Text of={fault.message} /></p>
    {fault.hint && <p class="faint"><Text of={fault.hint} /></p>}
  </div>;
}

/** What stands where an answer is missing: nothing for the first moment, or why there is none. */
export function Missing({ error, what }: { error: Refused | null; what: string }): JSX.Element {
  return error ? <Failure fault={error.fault} /> : <p class="faint loading" aria-live="polite">Loading {what}…</p>;
}

/** A command that does the same as the page, ready to be copied. */
export function Command({ line }: { line: string }): JSX.Element {
  const [done, setDone] = useState(false);
  const copy = (): void => { void navigator.clipboard?.writeText(line).then(() => setDone(true)); };
  return <span class="command"><code tabIndex={0}>{line}</code><button type="button" class="small" onClick={copy} aria-label={`Copy command: ${line}`}>{done ? 'Copied' : 'Copy'}</button></span>;
}

/** Text as a word of a shell's command line. */
export const quoted = (text: string): string => (/^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);

export interface Deed {
  title: string; // such as "Stop train-1"
  ends: ComponentChildren; // what it ends, in a sentence
  line: string; // the command that does the same
  verb: string; // of the button
  danger?: boolean;
  run: () => Promise<unknown>;
  done?: () => void;
}

const asked = signal<Deed | null>(null);

/** Asks whether something is to be done, and says what that ends. */
export const propose = (deed: Deed): void => { asked.value = deed; };

export function Dialog(): JSX.Element | null {
  const deed = asked.value;
  const box = useRef<HTMLDialogElement>(null);
  const [fault, setFault] = useState<Fault | null>(null);
  const [busy, setBusy] = useState(false);
  useEffect(() => {
    setFault(null);
    setBusy(false);
    if (deed) box.current?.showModal();
  }, [deed]);
  if (!deed) return null;
  const close = (): void => { asked.value = null; };
  const run = async (e: SubmitEvent): Promise<void> => {
    e.preventDefault();
    setBusy(true);
    try {
      await deed.run();
      close();
      refresh();
      deed.done?.();
    } catch (err) {
      setFault(faultOf(err));
      setBusy(false);
    }
  };
  return <dialog ref={box} onClose={close} aria-labelledby="deed">
    <form onSubmit={run}>
      <h2 id="deed"><Text of={deed.title} /></h2>
      <div>{deed.ends}</div>
      <p class="faint">Equivalent CLI command:</p>
      <Command line={deed.line} />
      {fault && <Failure fault={fault} />}
      <div class="buttons">
        <button type="button" onClick={close}>Cancel</button>
        <button type="submit" class={deed.danger ? 'danger' : 'main'} disabled={busy}>{deed.verb}</button>
      </div>
    </form>
  </dialog>;
}

/** Whether this browser may only look; its buttons for changes are then not there. */
export const mayChange = (): boolean => !session.value?.read_only;

/** The box that `/` leads to. What is typed goes into the address. */
export function Filter({ name, label }: { name: string; label: string }): JSX.Element {
  const timer = useRef(0);
  const type = (e: TargetedInputEvent<HTMLInputElement>): void => {
    const text = e.currentTarget.value;
    clearTimeout(timer.current);
    timer.current = window.setTimeout(() => go(choose({ [name]: text, before: '' }), true), 150);
  };
  return <input type="search" id="filter" aria-label={label} placeholder={`${label} (press /)`} value={chosen(name)} onInput={type} maxLength={200} autocomplete="off" spellcheck={false} />;
}

/** A choice of few that stands in the address. */
export function Choice({ name, label, options }: { name: string; label: string; options: [value: string, text: string][] }): JSX.Element {
  return <select aria-label={label} value={chosen(name)} onChange={(e) => go(choose({ [name]: e.currentTarget.value, before: '', cursor: '' }), true)}>
    {options.map(([value, text]) => <option key={value} value={value}>{text}</option>)}
  </select>;
}

/** Shows a checkbox that is stored in the URL. */
export function Option({ name, label }: { name: string; label: string }): JSX.Element {
  const toggle = (): void => go(choose({ [name]: chosen(name) ? '' : '1', before: '' }), true);
  return <label><input type="checkbox" checked={!!chosen(name)} onChange={toggle} /> {label}</label>;
}

/** `/` goes to the filter; j and k move over the rows, and Enter opens one. */
export function keys(e: KeyboardEvent): void {
  const at = e.target as HTMLElement;
  if (e.ctrlKey || e.metaKey || e.altKey || at.closest('input, textarea, select, dialog, .terminal')) {
    if (e.key === 'Escape' && at.id === 'filter') at.blur();
    return;
  }
  if (e.key === '/') {
    const filter = document.getElementById('filter');
    if (filter) { e.preventDefault(); filter.focus(); }
  } else if (e.key === 'j' || e.key === 'k') {
    const rows = [...document.querySelectorAll<HTMLElement>('a.row')];
    const next = rows.indexOf(document.activeElement as HTMLElement) + (e.key === 'j' ? 1 : -1);
    const row = rows[Math.max(0, Math.min(rows.length - 1, next))];
    row?.focus();
    row?.scrollIntoView({ block: 'nearest' });
  }
}
