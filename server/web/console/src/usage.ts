// Sums daily usage records. The sums must match those of server/usagereport.
import { span, whole } from './format';
import type { UsageDay } from './types';

const milliMSPerHour = 3.6e9;

/** The usage of a group of records. Resource times are in hours. */
export interface UsageSum {
  allocated: number; measured: number; used: number; waits: number; waitMS: number;
}

export const emptySum = (): UsageSum => ({ allocated: 0, measured: 0, used: 0, waits: 0, waitMS: 0 });

export const queueOf = (record: UsageDay): string => record.queue || 'default';

/** Reports whether a record belongs to a queue or one of its descendants. An empty queue matches all records. */
export const isInQueue = (record: UsageDay, queue: string): boolean => !queue || `${queueOf(record)}/`.startsWith(`${queue}/`);

function add(sum: UsageSum, record: UsageDay): UsageSum {
  for (const model of record.gpu_models) {
    sum.allocated += Number(model.allocated_milli_ms) / milliMSPerHour;
    sum.measured += Number(model.measured_milli_ms) / milliMSPerHour;
    sum.used += Number(model.used_milli_ms) / milliMSPerHour;
  }
  sum.waits += Number(record.waits ?? 0);
  sum.waitMS += Number(record.wait_ms ?? 0);
  return sum;
}

export const sumAll = (records: UsageDay[]): UsageSum => records.reduce(add, emptySum());

export function sumBy(records: UsageDay[], keyOf: (record: UsageDay) => string): Map<string, UsageSum> {
  const sums = new Map<string, UsageSum>();
  for (const record of records) {
    const key = keyOf(record);
    sums.set(key, add(sums.get(key) ?? emptySum(), record));
  }
  return sums;
}

/** A number that is derived from a sum. value returns undefined if the number is unknown or does not apply. */
export interface Measure { title: string; value: (sum: UsageSum) => number | undefined; text: (sum: UsageSum) => string }

export function hoursText(hours: number): string {
  if (hours > 0 && hours < 0.05) return '<0.1';
  return hours === 0 || hours >= 99.95 ? whole(hours) : hours.toFixed(1);
}

function measure(title: string, value: Measure['value'], format: (n: number) => string): Measure {
  return { title, value, text: (sum) => { const n = value(sum); return n === undefined ? '–' : format(n); } };
}

/** Returns a measure that is unknown, and not zero, if none of the allocated time was measured. */
function measuredOnly(title: string, value: (sum: UsageSum) => number, format: (n: number) => string): Measure {
  const known = measure(title, (sum) => (sum.measured > 0 ? value(sum) : undefined), format);
  return { ...known, text: (sum) => (sum.measured === 0 && sum.allocated > 0 ? 'unknown' : known.text(sum)) };
}

export const allocated: Measure = measure('Allocated', (sum) => sum.allocated, hoursText);
export const used: Measure = measuredOnly('Used', (sum) => sum.used, hoursText);
export const idle: Measure = measuredOnly('Idle', (sum) => Math.max(0, sum.measured - sum.used), hoursText);
export const unmeasured: Measure = measure('Not measured', (sum) => Math.max(0, sum.allocated - sum.measured), hoursText);
export const utilization: Measure = measuredOnly('Utilization', (sum) => 100 * sum.used / sum.measured, (percent) => `${Math.round(percent)}%`);
export const started: Measure = measure('Jobs started', (sum) => sum.waits, whole);
export const meanWait: Measure = measure('Mean wait', (sum) => (sum.waits > 0 ? sum.waitMS / sum.waits : undefined), (ms) => (ms > 0 && ms < 1000 ? '<1 s' : span(ms)));

/** The parts of the allocated time, with the CSS class of each part's color. */
export const allocatedParts: [style: string, part: Measure][] = [['used', used], ['unused', idle], ['unmeasured', unmeasured]];
