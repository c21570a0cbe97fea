// Converts the series of a job to the curves of the job's page.
import { compareMetrics } from './metric_order';
import type { Series, SeriesAnswer } from './types';

/** null separates two attempts. */
type Values = (number | null)[];

export interface Curve {
  name: string;
  /** Empty for a metric that the job reports. */
  unit: string;
  from: number;
  /** Steps if byStep is set, and otherwise seconds since from. */
  at: number[];
  value: Values;
  least: Values;
  most: Values;
  traffic?: boolean;
  byStep?: boolean;
}

const usageOrder = ['gpu', 'gpu_memory', 'memory', 'cpu'];

/** Reports whether the steps advance. Some jobs report no steps, or restart them in each epoch. */
function hasUsableSteps(attempts: Series[]): boolean {
  const steps = attempts.flatMap((s) => s.step ?? []);
  const neverDecrease = attempts.every(({ step = [] }) => step.every((at, i) => at >= (step[i - 1] ?? 0)));
  return neverDecrease && steps.some((step) => step > 0) && (steps.length === 1 || new Set(steps).size > 1);
}

function addPoint(curve: Curve, at: number, value: number | null, least = value, most = value): void {
  curve.at.push(at);
  curve.value.push(value);
  curve.least.push(least);
  curve.most.push(most);
}

/** Joins the attempts of a metric. By step, an attempt replaces the steps that it repeats. */
function joinAttempts(curve: Curve, attempts: Series[]): void {
  for (const s of attempts) {
    const positions = (curve.byStep ? s.step : s.at_s) ?? [];
    const end = curve.at.at(-1);
    if (!curve.byStep && end !== undefined) addPoint(curve, (end + (positions[0] ?? end)) / 2, null);
    for (const [i, at] of positions.entries()) {
      while (curve.byStep && (curve.at.at(-1) ?? -Infinity) >= at) {
        for (const column of [curve.at, curve.value, curve.least, curve.most]) column.pop();
      }
      addPoint(curve, at, s.value[i] ?? null, s.least?.[i], s.most?.[i]);
    }
  }
}

/** Returns a curve for each metric, from the lowest rank that reports the metric. */
export function curvesOf(response: SeriesAnswer, preferSteps: boolean): Curve[] {
  const metrics = new Map<string, Series[]>();
  for (const s of response.series.toSorted((a, b) => a.rank - b.rank || Number(a.epoch) - Number(b.epoch))) {
    if (s.name === 'step' || s.name === 'steps') continue; // the progress bar shows these
    const key = `${s.unit} ${s.name}`; // a job can report a metric named memory
    const attempts = metrics.get(key) ?? [];
    if (attempts.every((other) => other.rank === s.rank)) metrics.set(key, [...attempts, s]);
  }
  return [...metrics.values()].map((attempts) => {
    const { name = '', unit = '' } = attempts[0] ?? {};
    const byStep = preferSteps && hasUsableSteps(attempts);
    const curve: Curve = { name, unit, from: Number(response.from_ms), at: [], value: [], least: [], most: [], byStep };
    joinAttempts(curve, attempts);
    return curve;
  });
}

export function reportedCurves(curves: Curve[]): Curve[] {
  return curves.filter((c) => !c.unit).toSorted((a, b) => compareMetrics(a.name, b.name));
}

export function usageCurves(curves: Curve[]): Curve[] {
  return curves.filter((c) => c.unit && c.at.length > 1).toSorted((a, b) => usageOrder.indexOf(a.name) - usageOrder.indexOf(b.name));
}
