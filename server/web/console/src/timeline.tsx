// Attempts, events and checkpoints of a job on one line of time.
import type { JSX } from 'preact';

import { moment, now, plain, span, whole } from './format';
import { attemptsOf, ended, isParent } from './model';
import { Moment } from './parts';
import type { Checkpoint, Event, JobView } from './types';
import { Message, withUserNames } from './users';

interface Piece { from: number; to: number; kind: 'wait' | 'run' | 'bad' | 'open'; title: string }

const over: Record<string, Piece['kind']> = { 'job.requeued': 'bad', 'job.failed': 'bad', 'job.cancelled': 'run', 'job.succeeded': 'run', 'job.preempted': 'run', 'job.resized': 'run' };
const eventsMost = 100;

/** The spans in which a job waited and ran, from what was written down of it. */
function pieces(view: JobView): Piece[] {
  const out: Piece[] = [];
  const end = ended(view.job) ? Number(view.job.finished_ms) : now();
  let from = Number(view.job.submitted_ms);
  let runs = false;
  // Events have no attempt number, and the oldest events may have been deleted, so count back from the latest attempt.
  let attempt = attemptsOf(view.job) - view.events.filter((e) => e.kind === 'job.placed').length;
  const close = (to: number, kind: Piece['kind']): void => {
    if (to > from) out.push({ from, to, kind, title: `${kind === 'wait' ? 'Pending' : `Attempt ${attempt}`}: ${span(to - from)}` });
    from = to;
  };
  for (const e of view.events) {
    const at = Number(e.time_ms);
    if (e.kind === 'job.placed') {
      close(at, runs ? 'run' : 'wait');
      runs = true;
      attempt++;
    } else if (runs && over[e.kind]) {
      close(at, over[e.kind] ?? 'run');
      runs = false;
    }
  }
  if (!ended(view.job) || runs) close(end, runs ? (ended(view.job) ? 'run' : 'open') : 'wait');
  return out;
}

export function Timeline({ view, checkpoints, names }: { view: JobView; checkpoints: Checkpoint[]; names: Map<string, string> }): JSX.Element | null {
  const parts = pieces(view);
  const runs = !isParent(view.job.spec);
  const begin = Number(view.job.submitted_ms);
  const end = Math.max(begin + 1, ...parts.map((p) => p.to), ...view.events.map((e) => Number(e.time_ms)));
  const x = (ms: number): number => (100 * Math.max(0, Math.min(end - begin, ms - begin))) / (end - begin);
  const said = (e: Event): string => (e.node_id && names.has(e.node_id) ? e.message.replaceAll(e.node_id, names.get(e.node_id) ?? '') : e.message);
  const bad = (e: Event): boolean => /failed|lost|requeued|broken/.test(e.kind);
  return <section>
    <h2>Events</h2>
    {runs && parts.length > 0 && <><div class="timeline" role="img" aria-label={parts.map((p) => p.title).join('; ')}>
      {parts.map((p) => <span key={p.from} class={`piece ${p.kind}`} style={{ left: `${x(p.from)}%`, width: `${Math.max(0.3, x(p.to) - x(p.from))}%` }} title={p.title} />)}
      {checkpoints.map((c) => <span key={`${c.epoch}.${c.step}`} class="saved" style={{ left: `${x(Number(c.saved_ms))}%` }} title={`Checkpoint at step ${whole(Number(c.step))}, ${moment(c.saved_ms)}`} />)}
      {view.events.filter(bad).map((e) => <span key={e.index} class="event" style={{ left: `${x(Number(e.time_ms))}%` }} title={plain(withUserNames(e.message))} />)}
    </div>
    <div class="ends faint"><Moment ms={begin} /><span>{span(end - begin)}</span><Moment ms={end} /></div></>}
    <ol class="events">{[...view.events].reverse().slice(0, eventsMost).map((e) => <li key={`${e.index}.${e.time_ms}.${e.message}`} class={bad(e) ? 'bad-text' : ''}><Moment ms={e.time_ms} seconds /> <Message of={said(e)} /></li>)}</ol>
  </section>;
}
