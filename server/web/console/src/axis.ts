// Selects the ranges, ticks and labels of chart axes.
import { measured, whole } from './format';

export type Range = [low: number, high: number];

const headroom = 1.1;
const maxDigits = 15;

/** The smallest upper end of an axis for each unit of resource usage. These axes start at zero. */
const minimumTop = new Map([['%', 100], ['cores', 0.1], ['bytes', 2 ** 20]]);

/** Returns the range of an axis for resource usage, or null for another unit. */
export function usageRange(unit: string, max: number): Range | null {
  const top = minimumTop.get(unit);
  if (top === undefined) return null;
  return [0, Math.max(top, unit === '%' ? max : max * headroom)];
}

/** Adds a margin to a range. The result is never empty, and is not negative unless the range is. */
export function padRange([low, high]: Range): Range {
  const margin = (high - low) / 20 || Math.abs(high) / 10 || 1;
  return [low >= 0 ? Math.max(0, low - margin) : low - margin, high + margin];
}

const isDistinct = (labels: string[]): boolean => new Set(labels).size === labels.length;

function shortNumber(n: number, digits: number): string {
  const rounded = Number(n.toPrecision(digits));
  const size = Math.abs(rounded);
  if (size >= 1e7 || (size > 0 && size < 1e-3)) return rounded.toExponential();
  return Number.isInteger(rounded) ? whole(rounded) : String(rounded);
}

/** Returns a label for each tick, with enough digits to tell the ticks apart. */
export function tickLabels(ticks: number[], unit: string): string[] {
  if (unit === 'bytes') return withoutRepeats(ticks.map((tick) => measured(tick, unit)));
  const suffix = unit === '%' ? '%' : unit === 'ms' ? ' ms' : '';
  const step = Math.abs((ticks[1] ?? 0) - (ticks[0] ?? 0));
  for (let digits = 4; ; digits++) {
    const labels = ticks.map((tick) => shortNumber(tick, digits) + suffix);
    const isExact = ticks.every((tick) => Math.abs(Number(tick.toPrecision(digits)) - tick) <= Math.max(step / 100, Math.abs(tick) * 1e-12));
    if ((isExact && isDistinct(labels)) || digits === maxDigits) return labels;
  }
}

/** Blanks each label that repeats the previous label. */
export const withoutRepeats = (labels: string[]): string[] => labels.map((label, i) => (label === labels[i - 1] ? '' : label));

/** Returns at most about maxCount round numbers in a range, at least minStep apart. */
export function linearTicks([low, high]: Range, maxCount: number, minStep = 0): number[] {
  const rough = Math.max((high - low) / maxCount, minStep);
  const power = 10 ** Math.floor(Math.log10(rough));
  const step = power * ([1, 2, 5].find((factor) => factor * power >= rough) ?? 10);
  const first = Math.ceil(low / step);
  return Array.from({ length: maxCount + 1 }, (_, i) => (first + i) * step).filter((tick) => tick <= high);
}

/** Returns the ticks of a logarithmic axis. The range must be positive. */
export function logTicks([low, high]: Range, maxCount: number): number[] {
  const exponents: Range = [Math.log10(low), Math.log10(high)];
  const decades = exponents[1] - exponents[0];
  if (decades < 1) return linearTicks([low, high], maxCount);
  if (decades > 3) return linearTicks(exponents, maxCount, 1).map((exponent) => 10 ** exponent);
  const first = Math.floor(exponents[0]);
  return [0, 1, 2, 3].flatMap((i) => [1, 2, 5].map((factor) => factor * 10 ** (first + i))).filter((tick) => tick >= low && tick <= high);
}

export const extent = (values: number[]): Range => [Math.min(...values), Math.max(...values)];

const outlierSpans = 3; // a curve is an outlier if it leaves the typical range by this many times that range
const maxStartFactor = 20; // a curve that starts this many times above the typical values has already exploded

/**
 * Returns a range that covers all curves except those that explode. The typical range is the median
 * range of the reference curves, extended to the first value of each curve. No curve may be empty.
 */
export function rangeWithoutOutliers(curves: number[][], reference: number[][]): Range {
  const ranges = reference.map(extent);
  const middle = Math.floor((ranges.length - 1) / 2);
  const medianLow = ranges.map(([low]) => low).toSorted((a, b) => b - a)[middle] ?? 0;
  const medianHigh = ranges.map(([, high]) => high).toSorted((a, b) => a - b)[middle] ?? 0;
  const maxStart = maxStartFactor * Math.max(Math.abs(medianLow), Math.abs(medianHigh));
  const [low, high] = extent([medianLow, medianHigh, ...curves.map((curve) => curve[0] ?? 0).filter((start) => Math.abs(start) <= maxStart)]);
  const margin = outlierSpans * (high - low || Math.abs(high) || Infinity);
  return extent([low, high, ...curves.flatMap(extent).filter((end) => end >= low - margin && end <= high + margin)]);
}
