// The Overview page: GPU allocation, utilization and waiting time over a date range.
import type { JSX } from 'preact';
import { useMemo, useState } from 'preact/hooks';

import { faultOf, getText } from './api';
import { count, now, plain } from './format';
import { slowly, useLive } from './live';
import { Choice, Command, Failure, Missing, Text } from './parts';
import { choose, chosen, go } from './route';
import type { Fault, QueueView, UsageDay } from './types';
import { type UsageSum, allocated, emptySum, hoursText, idle, isInQueue, meanWait, queueOf, sumAll, sumBy, used, utilization } from './usage';
import { type Day, UsageCharts } from './usage_charts';
import { type Period, chosenRange, dateOf, dayMS, parsePeriod, rangeOptions } from './usage_period';
import { type GroupColumn, UsageTable } from './usage_table';
import { userName } from './users';

const hourMS = 3_600_000;
const keepDownloadMS = 60_000; // the browser reads the file after the click

const exportOptions: [value: string, text: string][] = [
  ['', 'CSV by queue and user'], ['queue', 'CSV by queue'], ['user', 'CSV by user'], ['day', 'CSV by day'], ['day,queue,user', 'CSV by day, queue and user']];

/** Returns the columns by which the export is grouped. */
function chosenColumns(): GroupColumn[] {
  const by = exportOptions.find(([value]) => value === chosen('by'))?.[0] || 'queue,user';
  return by.split(',') as GroupColumn[];
}

function Export({ period }: { period: Period }): JSX.Element {
  const [busy, setBusy] = useState(false);
  const [fault, setFault] = useState<Fault | null>(null);
  const download = async (): Promise<void> => {
    setBusy(true);
    setFault(null);
    const by = chosenColumns();
    const link = document.createElement('a');
    link.download = `${['usage', chosen('queue').replaceAll('/', '-'), dateOf(period.from), dateOf(period.to)].filter(Boolean).join('_')}.csv`;
    const query = new URLSearchParams({ from_day: String(period.from), to_day: String(period.to), by: by.join(','), queue: chosen('queue') });
    const csv = await getText(`/usage:csv?${query}`);
    link.href = URL.createObjectURL(new Blob([csv], { type: 'text/csv' }));
    link.click();
    setTimeout(() => URL.revokeObjectURL(link.href), keepDownloadMS);
  };
  return <div class="actions">
    {fault && <span class="bad-text" role="alert">The export failed: <Text of={fault.message} /></span>}
    <Choice name="by" label="Rows of the export" options={exportOptions} />
    <button type="button" disabled={busy} onClick={() => { download().catch((err: unknown) => setFault(faultOf(err))).finally(() => setBusy(false)); }}>Export CSV</button>
  </div>;
}

function RangeControls({ today }: { today: number }): JSX.Element {
  const { range, from, to } = chosenRange(today);
  const setDates = (dates: Record<string, string>): void => go(choose({ range: 'custom', from, to, ...dates }), true);
  const setRange = (next: string): void => (next === 'custom' ? setDates({}) : go(choose({ range: next, from: '', to: '' }), true));
  return <>
    <select aria-label="Date range" value={range} onChange={(e) => setRange(e.currentTarget.value)}>
      {rangeOptions.map(([value, text]) => <option key={value} value={value}>{text}</option>)}
    </select>
    <input type="date" aria-label="Start date" value={from} max={dateOf(today)} onInput={(e) => setDates({ from: e.currentTarget.value })} />
    <span class="faint">to</span>
    <input type="date" aria-label="End date" value={to} max={dateOf(today)} onInput={(e) => setDates({ to: e.currentTarget.value })} />
  </>;
}

/** Offers the existing queues, and the deleted queues that have records. */
function QueueChoice({ records }: { records: UsageDay[] | undefined }): JSX.Element {
  const existing = useLive<{ queues: QueueView[] }>('/queues', (c) => c.queues).data?.queues ?? [];
  const recorded = useMemo(() => new Set(records?.map(queueOf)), [records]);
  const names = [...new Set([...existing.map((view) => view.queue.name), ...recorded, chosen('queue')])].filter(Boolean).toSorted();
  return <Choice name="queue" label="Queue" options={[['', 'All queues'], ...names.map((name): [string, string] => [name, plain(name)])]} />;
}

function Totals({ total, period }: { total: UsageSum; period: Period }): JSX.Element {
  const elapsedHours = Math.max(1, Math.min(now(), (period.to + 1) * dayMS) - period.from * dayMS) / hourMS;
  const measuredPercent = Math.floor(100 * total.measured / total.allocated + 1e-9) || '<1';
  const coverage = total.measured > 0 ? `${measuredPercent}% of the hours were measured` : 'no hours were measured';
  const figures: [title: string, text: string, detail: string][] = [
    ['GPU hours allocated', allocated.text(total), `${hoursText(total.allocated / elapsedHours)} GPUs on average`],
    ['GPU hours used', used.text(total), 'time in which GPUs were busy'],
    ['GPU hours idle', idle.text(total), 'allocated but not used'],
    ['Utilization', utilization.text(total), coverage],
    ['Mean wait', meanWait.text(total), `${count(total.waits, 'job')} started`],
  ];
  return <div class="figures totals">{figures.map(([title, text, detail]) => <div key={title}><b>{text}</b>{title}<div class="why">{detail}</div></div>)}</div>;
}

const date = (day: string): string => dateOf(Number(day));

function Report({ records, period, today }: { records: UsageDay[]; period: Period; today: number }): JSX.Element {
  const { total, byDay, byQueue, byUser } = useMemo(() => ({
    total: sumAll(records), byDay: sumBy(records, (record) => record.day), byQueue: sumBy(records, queueOf), byUser: sumBy(records, (record) => record.user),
  }), [records]);
  const days = Array.from({ length: period.to - period.from + 1 }, (_, i): Day => {
    const day = period.from + i;
    return { day, sum: byDay.get(String(day)) ?? emptySum(), isToday: day === today };
  });
  return <>
    <Totals total={total} period={period} />
    <UsageCharts days={days} />
    <details class="daily"><summary>Show days as table</summary><UsageTable group="day" sums={byDay} name={date} cell={date} /></details>
    <section><h2>GPU hours by queue</h2>
      <UsageTable group="queue" sums={byQueue} name={(queue) => queue} cell={(queue) => <a class="row" title={plain(queue)} href={choose({ queue })}><Text of={queue} /></a>} />
    </section>
    <section><h2>GPU hours by user</h2>
      <UsageTable group="user" sums={byUser} name={userName} cell={(user) => <span title={plain(userName(user))}><Text of={userName(user) || '–'} /></span>} />
      <p class="faint">Used hours, idle hours and utilization cover only the measured time. Amber numbers mark a utilization below 50%.</p>
    </section>
  </>;
}

export function OverviewPage(): JSX.Element {
  const today = Math.floor(now() / dayMS);
  const { from, to } = chosenRange(today);
  const parsed = parsePeriod(from, to, today);
  const period = 'message' in parsed ? null : parsed;
  const hasToday = period?.to === today;
  const { data, error } = useLive<{ days: UsageDay[] }>(period && `/usage?from_day=${period.from}&to_day=${period.to}`, (c) => hasToday && slowly(c));
  const queue = chosen('queue');
  const records = useMemo(() => data?.days.filter((record) => isInQueue(record, queue)), [data, queue]);
  return <main class="overview">
    <div class="head"><h1>Overview</h1>{period && records && <Export period={period} />}</div>
    <div class="filters">
      <RangeControls today={today} />
      <QueueChoice records={data?.days} />
      <span class="faint">Days are in UTC.{hasToday && ' Today is incomplete.'}</span>
    </div>
    {'message' in parsed && <Failure fault={parsed} />}
    {period && <>
      {(error || !records) && <Missing error={error} what="usage" />}
      {records?.length === 0 && <p class="empty">No usage was recorded{queue && <> for <Text of={queue} /></>} in this date range.</p>}
      {!!records?.length && <Report records={records} period={period} today={today} />}
      <section class="byhand"><h2>CLI commands{queue && ' (for all queues)'}</h2>
        <Command line={`llmos queue usage --from ${dateOf(period.from)} --to ${dateOf(period.to)} --by ${chosenColumns().join(',')} -o csv`} />
      </section>
    </>}
  </main>;
}
