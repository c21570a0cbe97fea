// Draws a curve; loaded when the first one is shown.
import uPlot from 'uplot';

import { padRange, tickLabels, usageRange, withoutRepeats } from './axis';
import { moment, span } from './format';

const css = (name: string): string => getComputedStyle(document.documentElement).getPropertyValue(name).trim();

const steps = [1, 2, 5, 10, 30, 60, 120, 300, 600, 1800, 3600, 7200, 21_600, 43_200, 86_400, 172_800, 604_800, 2_592_000];

const powers = Array.from({ length: 50 }, (_, i) => 2 ** i); // between marks of bytes

/** A curve over seconds, with the band between its least and greatest values where points stand for many. A traffic chart shows the time of day and starts at zero. */
export function draw(box: HTMLElement, data: uPlot.AlignedData, height: number, unit: string, banded: boolean, traffic: boolean): uPlot {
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
  return new uPlot({
    width: Math.max(100, Math.floor(box.clientWidth)), height, legend: { show: false }, cursor: { y: false, drag: { x: true, y: false } },
    scales: { x: { time: false }, y: { range: (_, min, max): uPlot.Range.MinMax => (traffic ? [0, max * 1.1 || 1] : usageRange(unit, max) ?? padRange([min, max])) } },
    axes: [{ ...axis, values: (_, at) => withoutRepeats(at.map((s) => (traffic ? moment(s * 1000, true) : span(s * 1000)))), incrs: steps, space: 80, size: 26 }, { ...axis, values: (_, at) => tickLabels(at, unit), size: (_, labels) => Math.max(52, ...(labels ?? []).map((label) => 12 + 7 * label.length)), space: 26, ...(unit === 'bytes' ? { incrs: powers } : {}) }],
    series: [{}, { stroke: line, width: 1.5, points: { show: traffic, size: 4, fill: line } }, ...(banded ? [edge, edge] : [])],
    ...(banded ? { bands: [{ series: [3, 2] as uPlot.Band.Bounds, fill: band }] } : {}),
  }, data, box);
}
