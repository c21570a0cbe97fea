// Logs: what did it say before it died?
import type { JSX } from 'preact';
import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';

import { Refused, lines, path } from './api';
import { count, printed } from './format';
import { oneJob, useLive } from './live';
import { attemptsOf, ended, rankOf, tasksOf } from './model';
import { Choice, Command, Failure, Filter, Missing, Text, quoted } from './parts';
import { choose, chosen, go } from './route';
import type { Fault, JobView, LogLine } from './types';

const keptMost = 50_000; // lines that a page holds; the oldest go
const firstLines = 5000; // over all ranks, that it opens with
const rowHeight = 18; // as the style sheet has it
const spare = 20; // rows drawn above and below what is seen
const drawEvery = 100;
const followEvery = 1000;

const alarming = /\w*(error|exception)\b|\b(traceback|fatal|panic|killed|nan|oom)\b|segmentation fault|out of memory/i;

/** What a log is asked for, as part of an address of the API. */
function query(rank: string, find: string, epoch: string, more: Record<string, string> = {}): string {
  const q = new URLSearchParams(more);
  if (rank !== '' && rank !== 'all') q.set('rank', rank);
  if (find) q.set('find', find);
  if (epoch) q.set('epoch', epoch);
  return q.toString();
}

/** The last lines of a rank, where a failure is told. */
export function LastWords({ id, rank }: { id: string; rank: number }): JSX.Element | null {
  const [said, setSaid] = useState<string[]>([]);
  useEffect(() => {
    const gone = new AbortController();
    const got: string[] = [];
    lines<LogLine>(`/jobs/${path(id)}/logs?${query(String(rank), '', '', { tail_lines: '12' })}`, gone.signal, (l) => got.push(l.text ?? '') < 50)
      .then(() => setSaid(got.filter(Boolean).slice(-12)), () => { /* the link to the log says why there is none */ });
    return () => gone.abort();
  }, [id, rank]);
  return said.length === 0 ? null : <pre class="words" tabIndex={0} aria-label={`Last log lines of rank ${rank}`}>{said.map((l) => <span class={alarming.test(l) ? 'bad-text' : ''}>{printed(l)}{'\n'}</span>)}</pre>;
}

interface Log { all: LogLine[]; cut: boolean; fault: Fault | null; loading: boolean }

/** Reads a log, and goes on with it while the job does. */
function useLog(id: string, rank: string, find: string, epoch: string, ranks: number, goesOn: boolean): Log {
  const [log, setLog] = useState<Log>({ all: [], cut: false, fault: null, loading: true });
  const on = useRef(goesOn);
  on.current = goesOn;
  useEffect(() => {
    const gone = new AbortController();
    let all: LogLine[] = [];
    let cursor = '';
    let linesAfterCursor = 0; // a retry receives these lines again
    let cut = false;
    let drawn = 0;
    let timer = 0;
    const draw = (loading: boolean, fault: Fault | null = null): void => {
      drawn = performance.now();
      setLog({ all, cut, fault, loading });
    };
    const take = (l: LogLine): boolean => {
      if (l.cursor) {
        cursor = l.cursor;
        linesAfterCursor = 0;
        return true;
      }
      all.push(l);
      linesAfterCursor++;
      if (all.length > keptMost * 1.1) { all = all.slice(-keptMost); cut = true; }
      if (performance.now() - drawn > drawEvery) draw(true);
      return true;
    };
    const tail = Math.max(20, Math.floor(firstLines / (rank === '' || rank === 'all' ? ranks : 1)));
    const isFollowing = (): boolean => on.current && !epoch;
    const read = async (): Promise<void> => {
      const more: Record<string, string> = cursor ? { cursor } : find ? {} : { tail_lines: String(tail) };
      const had = all.length;
      linesAfterCursor = 0;
      try {
        await lines(`/jobs/${path(id)}/logs?${query(rank, find, cursor ? '' : epoch, more)}`, gone.signal, take);
        if (!cursor || had === 0) { // the ranks come one after the other; a line without a time stays behind its own
          all = all.map((line, at) => ({ line, at })).sort((a, b) => (a.line.time ?? '').localeCompare(b.line.time ?? '') || a.at - b.at).map((x) => x.line);
        }
        if (all.length !== had || had === 0) draw(false);
      } catch (err) {
        if (gone.signal.aborted) return;
        if (!(err instanceof Refused)) throw err;
        if (!err.passing || !isFollowing()) { draw(false, err.fault); return; }
        all = all.slice(0, Math.max(0, all.length - linesAfterCursor));
      }
      const next = (): void => {
        if (gone.signal.aborted) return;
        if (document.hidden) timer = window.setTimeout(next, followEvery);
        else void read();
      };
      if (isFollowing()) timer = window.setTimeout(next, followEvery);
    };
    void read();
    return () => { gone.abort(); clearTimeout(timer); };
  }, [id, rank, find, epoch, ranks]);
  return log;
}

/** A line with what was looked for in it marked. */
function Marked({ text, find }: { text: string; find: string }): JSX.Element {
  const at = find ? text.indexOf(find) : -1;
  return at < 0 ? <>{text}</> : <>{text.slice(0, at)}<mark>{find}</mark>{text.slice(at + find.length)}</>;
}

/** The lines that are seen, and a few around them. The box is as high as all of them, so that its scroll bar is true. */
function Lines({ log, find, labels }: { log: Log; find: string; labels: boolean }): JSX.Element {
  const box = useRef<HTMLDivElement>(null);
  const [top, setTop] = useState(0);
  const [tall, setTall] = useState(600);
  const end = useRef(true);
  useLayoutEffect(() => {
    const b = box.current;
    if (!b) return;
    const seen = new ResizeObserver(() => setTall(b.clientHeight));
    seen.observe(b);
    return () => seen.disconnect();
  }, []);
  useLayoutEffect(() => {
    const b = box.current;
    if (b && end.current) b.scrollTop = b.scrollHeight;
  });
  const scroll = (): void => {
    const b = box.current;
    if (!b) return;
    end.current = b.scrollTop + b.clientHeight >= b.scrollHeight - rowHeight;
    setTop(b.scrollTop);
  };
  const first = Math.max(0, Math.floor(top / rowHeight) - spare);
  const shown = log.all.slice(first, first + Math.ceil(tall / rowHeight) + 2 * spare);
  return <div class="log" ref={box} onScroll={scroll} tabIndex={0} role="region" aria-label="Log output">
    <div style={{ height: `${log.all.length * rowHeight}px` }}><div class="window" style={{ transform: `translateY(${first * rowHeight}px)` }}>
      {shown.map((l, i) => {
        const text = printed(l.text ?? l.note ?? '');
        return <div key={first + i} class={`line ${l.note ? 'said' : alarming.test(text) ? 'bad-text' : ''}`}>
          <span class="at">{l.time ? new Date(l.time).toLocaleTimeString([], { hour12: false }) : ''}</span>
          {labels && <span class="rank">{l.rank ?? ''}</span>}<span><Marked text={text} find={find} /></span></div>;
      })}
    </div></div>
  </div>;
}

/** Follows the log of an unfinished job inside another page. */
export function LogTail({ id, ranks }: { id: string; ranks: number }): JSX.Element {
  const log = useLog(id, 'all', '', '', ranks, true);
  if (log.fault) return <Failure fault={log.fault} />;
  return log.all.length > 0 ? <Lines log={log} find="" labels={ranks > 1} /> : <p class="faint">{log.loading ? 'Loading logs…' : 'No output yet.'}</p>;
}

export function LogPage({ id }: { id: string }): JSX.Element {
  const { data: view, error } = useLive<JobView>(`/jobs/${path(id)}`, oneJob(id));
  if (!view) return <main><h1><Text of={id} /></h1><Missing error={error} what="the job" /></main>;
  return <Shown view={view} />;
}

function Shown({ view }: { view: JobView }): JSX.Element {
  const { id } = view.job;
  const ranks = Math.max(1, view.tasks.length || tasksOf(view.job.spec));
  const first = rankOf(view.attempt?.cause_task ?? '');
  const failed = view.job.state === 'JOB_STATE_FAILED' && first >= 0 && ranks > 1;
  const rank = chosen('rank') || (failed ? String(first) : 'all');
  const find = chosen('find');
  const epoch = chosen('attempt');
  const log = useLog(id, rank, find, epoch, ranks, !ended(view.job));
  const attempts = attemptsOf(view.job);
  const address = `/api/v1/jobs/${path(id)}/logs?${query(rank, find, epoch)}`;
  return <main class="full">
    <p class="crumbs"><a href="/">Jobs</a> / <a href={`/jobs/${path(id)}`}><Text of={id} /></a></p>
    <h1 class="hidden">Logs of <Text of={id} /></h1>
    <div class="filters">
      <Filter name="find" label="Search logs" />
      {ranks > 1 && <label>Rank <input type="number" min={0} max={ranks - 1} value={rank === 'all' ? '' : rank} placeholder="All" onChange={(e) => go(choose({ rank: e.currentTarget.value || 'all' }), true)} /></label>}
      {attempts > 1 && <Choice name="attempt" label="Attempt" options={[['', `Attempt ${attempts} (latest)`], ...Array.from({ length: Math.min(50, attempts - 1) }, (_, i): [string, string] => [String(attempts - 1 - i), `Attempt ${attempts - 1 - i}`])]} />}
      <a class="button" href={address} download={`${id}.log`}>Download</a>
    </div>
    {failed && !chosen('rank') && <p class="faint">Showing rank {first}, which failed first. <a href={choose({ rank: 'all' })}>Show all ranks</a></p>}
    {log.fault && <Failure fault={log.fault} />}
    {log.all.length > 0 ? <Lines log={log} find={find} labels={ranks > 1 && rank === 'all'} />
      : log.fault ? null : <p class="empty">{log.loading ? 'Loading logs…' : find ? 'No lines match the search.' : ended(view.job) ? 'The job produced no output.' : 'No output yet.'}</p>}
    <p class="faint foot">{count(log.all.length, 'line')}{log.cut && ' (older lines are not shown)'}{!ended(view.job) && !epoch && ', following new output'}
      {' '}<Command line={`llmos logs ${rank === 'all' ? '' : `--rank ${rank} `}${ended(view.job) ? '' : '-f '}${quoted(id)}`} /></p>
  </main>;
}
