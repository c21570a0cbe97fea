// How numbers, times and other people's texts are written.
import { clock } from './live';

const units = ['B', 'Ki', 'Mi', 'Gi', 'Ti', 'Pi'];

export function bytes(n: number | string): string {
  let v = Number(n);
  let i = 0;
  while (v >= 1024 && i < units.length - 1) { v /= 1024; i++; }
  return (v >= 100 || i === 0 ? v.toFixed(0) : v.toFixed(1).replace(/\.0$/, '')) + units[i];
}

/** A number with its noun: 1 task, 2 tasks. */
export const count = (n: number, noun: string, nouns = noun + 's'): string => `${Number.isInteger(n) ? whole(n) : value(n)} ${n === 1 ? noun : nouns}`;

export const whole = (n: number): string => Math.round(n).toLocaleString('en');

/** A measured value in few digits, without hiding that it is small. */
export function value(n: number): string {
  const size = Math.abs(n);
  if (size >= 1e12) return n.toExponential(2);
  if (size >= 1000) return whole(n);
  if (size !== 0 && size < 0.001) return n.toExponential(2);
  return String(Number(n.toPrecision(4)));
}

/** A measured value in its unit. */
export function measured(n: number, unit: string): string {
  if (unit === 'bytes') return bytes(n);
  if (unit === '%') return `${value(n)}%`;
  return unit ? `${value(n)} ${unit}` : value(n);
}

/** A span of time in its two greatest units. */
export function span(ms: number): string {
  const s = Math.max(0, Math.round(ms / 1000));
  if (ms > 0 && ms < 950) return `${(ms / 1000).toPrecision(1)} s`;
  if (s < 60) return `${s} s`;
  const m = Math.floor(s / 60);
  if (m < 60) return m < 10 && s % 60 ? `${m} min ${s % 60} s` : `${m} min`;
  const h = Math.floor(m / 60);
  if (h < 48) return m % 60 && h < 24 ? `${h} h ${m % 60} min` : `${h} h`;
  return `${Math.floor(h / 24)} days`;
}

/** By how much the cluster's clock is ahead of this machine's. */
let ahead = 0;

export function setClock(clusterMS: number): void {
  const by = clusterMS - Date.now();
  if (Math.abs(by - ahead) > 2000) ahead = by;
}

export const now = (): number => clock.value + ahead;
export const ago = (ms: number | string): string => `${span(now() - Number(ms))} ago`;

/** A moment, with the day when it is not today's. */
export function moment(ms: number | string, seconds = false): string {
  const t = new Date(Number(ms) - ahead);
  const time = t.toLocaleTimeString([], { hour: '2-digit', minute: '2-digit', ...(seconds ? { second: '2-digit' } : {}), hourCycle: 'h23' });
  return t.toDateString() === new Date().toDateString() ? time : `${t.toLocaleDateString([], { month: 'short', day: 'numeric' })}, ${time}`;
}

/** An enumeration's value in the words of the command line. */
export const word = (name: string, prefix: string): string => name.replace(prefix, '').toLowerCase().replaceAll('_', ' ');

/** Returns text with an upper-case first letter. */
export const capitalize = (text: string): string => text.charAt(0).toUpperCase() + text.slice(1);

const controls = /[\u0000-\u0008\u000b-\u001f\u007f-\u009f]/g;
const turners = /[\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069]/g;
const sequences = /\u001b(?:\[[0-?]*[ -/]*[@-~]|\][^\u0007\u001b]*(?:\u0007|\u001b\\)|[()][A-Z0-9])/g;

/** Somebody's text, such that it stays text: marks that would turn the words around it are shown, and so are controls. */
export function plain(text: string): string {
  return text.replace(controls, (c) => (c < ' ' ? String.fromCharCode(0x2400 + c.charCodeAt(0)) : '\ufffd'))
    .replace(turners, (c) => `\u27e8U+${c.charCodeAt(0).toString(16).toUpperCase().padStart(4, '0')}\u27e9`);
}

/** A line of a log as it stood last on a terminal, without its colours. */
export function printed(line: string): string {
  const bare = line.replace(sequences, '').replace(/\r+$/, '');
  return plain(bare.slice(bare.lastIndexOf('\r') + 1));
}
