// Draws a curve; loaded when the first one is shown.
import uPlot from 'uplot';

import { padRange, tickLabels, usageRange, withoutRepeats } from './axis';
import { moment, span } from './format';
import type { Curve } from './job_curves';

const css = (name: string): string => getComputedStyle(document.documentElement).getPropertyValue(name).trim();

const steps = [1, 2, 5, 10, 30, 60, 120, 300, 600, 1800, 3600, 7200, 21_600, 43_200, 86_400, 172_800, 604_800, 2_592_000];

const stepIncrements = Array.from({ length: 16 }, (_, i) => [1, 2, 5].map((factor) => factor * 10 ** i)).flat();

const maxMarkedPoints = 10; // a line does not show a single value

const powers = Array.from({ length: 50 }, (_, i) => 2 ** i); // between marks of bytes

/** A curve over seconds or steps, with the band between its least and greatest values where points stand for many. A traffic chart shows the time of day and starts at zero. */
export function draw(box: HTMLElement, data: uPlot.AlignedData, height: number, banded: boolean, { unit, traffic, byStep }: Curve): uPlot {
  const [line, faint, grid, band] = ['--line', '--faint', '--edge', '--band'].map((name) => {
    const probe = document.createElement('i'); // resolves light-dark(), which a canvas does not know
    probe.style.color = css(name);
    box.append(probe);
    const colour = getComputedStyle(probe).color;
    probe.remove();
    return colour;
  }) as [string, string, string, string];
  const axis: uPlot.Axis = { stroke: faint, grid: { stroke: grid, width: 1 }, ticks: { show: false }, font: '11px system-ui' };
  const edge: uPlot.Series = { stroke: 'transparent', points: { show: false } };
  const xAxis: uPlot.Axis = byStep
    ? { values: (_, at) => tickLabels(at, ''), incrs: stepIncrements,
      label: 'Step', labelFont: '11px system-ui', labelSize: 14, size: 22, space: 56 }
    : { values: (_, at) => withoutRepeats(at.map((s) => (traffic ? moment(s * 1000, true) : span(s * 1000)))), incrs: steps, size: 26 };
  const xRange: uPlot.Range.Function = (plot, min, max) => (plot.data[0].length === 1 ? [0, plot.data[0][0] || 1] : [min, max]);
  const showPoints = (plot: uPlot): boolean => !!traffic || plot.data[0].length <= maxMarkedPoints;
  return new uPlot({
    width: Math.max(100, Math.floor(box.clientWidth)), height, legend: { show: false }, cursor: { y: false, drag: { x: true, y: false } },
    scales: { x: { time: false, range: xRange },
      y: { range: (_, min, max): uPlot.Range.MinMax => (traffic ? [0, max * 1.1 || 1] : usageRange(unit, max) ?? padRange([min, max])) } },
    axes: [{ ...axis, space: 80, ...xAxis },
      { ...axis, values: (_, at) => tickLabels(at, unit), size: (_, labels) => Math.max(52, ...(labels ?? []).map((label) => 12 + 7 * label.length)), space: 26, ...(unit === 'bytes' ? { incrs: powers } : {}) }],
    series: [{}, { stroke: line, width: 1.5, points: { show: showPoints, size: 4, fill: line } }, ...(banded ? [edge, edge] : [])],
    ...(banded ? { bands: [{ series: [3, 2] as uPlot.Band.Bounds, fill: band }] } : {}),
  }, data, box);
}
