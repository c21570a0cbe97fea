// Draws the curves of several runs in one chart for each metric, with a shared legend.
import type { JSX, RefObject } from 'preact';
import { useId, useLayoutEffect, useRef, useState } from 'preact/hooks';

import { type Range, extent, linearTicks, logTicks, padRange, rangeWithoutOutliers, tickLabels } from './axis';
import { plain, value, whole } from './format';
import { Text } from './parts';
import type { Point, RunCurve } from './run_curves';
import { runMark } from './run_selection';
import type { Run } from './run_types';

const singleChartHeight = 340;
const gridChartHeight = 250;
const inset = { top: 20, right: 16, bottom: 38 };
const labelCharWidth = 7;
const pixelsPerYTick = 40;
const pixelsPerXTick = 80;
const markTextWidth = 70;
const markTextHeight = 14;

export interface ChartLine {
  run: Run;
  /** Undefined while the curve is loading. */
  curve: RunCurve | undefined;
  /** The CSS classes that set the line's color and dashes. */
  style: string;
  isBest: boolean;
  /** The run's parameters as text. */
  parameters: string;
}

interface ChartProps { lines: ChartLine[]; metric: string; logarithmic: boolean; fullRange: boolean }

/** The chart under the pointer, and the step at the pointer. */
interface Cursor { metric: string; step: number }

interface SharedState { height: number; hovered: string; cursorStep: number | null; onCursor: (cursor: Cursor | null) => void }

export function useWidth(box: RefObject<HTMLElement | null>): number {
  const [width, setWidth] = useState(600);
  useLayoutEffect(() => {
    const observer = new ResizeObserver(([entry]) => { if (entry) setWidth(Math.floor(entry.contentRect.width)); });
    if (box.current) observer.observe(box.current);
    return () => observer.disconnect();
  }, []);
  return width;
}

const visiblePoints = (line: ChartLine, logarithmic: boolean): Point[] => (line.curve?.points ?? []).filter((p) => !logarithmic || p.value > 0);

function valueRange({ lines, logarithmic, fullRange }: ChartProps): Range {
  const valuesOf = (some: ChartLine[]): number[][] => some.map((line) => visiblePoints(line, logarithmic).map((p) => p.value)).filter((values) => values.length > 0);
  const all = valuesOf(lines);
  if (all.length === 0) return logarithmic ? [1, 10] : [0, 1];
  const healthy = valuesOf(lines.filter((line) => !runMark(line.run)));
  const [low, high] = fullRange ? extent(all.flatMap(extent)) : rangeWithoutOutliers(all, healthy.length > 0 ? healthy : all);
  if (!logarithmic) return padRange([low, high]);
  const factor = (high / low) ** 0.05;
  return factor > 1 ? [low / factor, high * factor] : [low / 2, high * 2];
}

/** Marks the end of the curve of a run that diverged or failed. */
function EndMark({ mark, x, y, textOnLeft, hasText }: { mark: string; x: number; y: number; textOnLeft: boolean; hasText: boolean }): JSX.Element {
  return <g class="end-mark" transform={`translate(${x} ${y})`}>
    <path d={mark === 'diverged' ? 'M0 -6L6 5H-6Z' : 'M-5 -5L5 5M5 -5L-5 5'} />
    {hasText && <text x={textOnLeft ? -10 : 10} y={-4} text-anchor={textOnLeft ? 'end' : 'start'}>{mark}</text>}
  </g>;
}

function LegendEntry({ line, step, clipped, onHover }: { line: ChartLine; step: number | null; clipped: boolean; onHover: (id: string) => void }): JSX.Element {
  const { run, curve } = line;
  const inCurve = step !== null && step <= (curve?.points.at(-1)?.step ?? -1);
  const point = inCurve ? curve?.points.findLast((p) => p.step <= step) : undefined;
  const details = [line.parameters, curve ? curve.note : 'loading…', clipped ? 'exceeds the axis' : ''];
  return <li onPointerEnter={() => onHover(run.job_id)} onPointerLeave={() => onHover('')}>
    <i class={`swatch ${line.style}`} />
    <span><Text of={run.job_id} /> {line.isBest && <b>best </b>}{runMark(run) && <b class="bad-text">{runMark(run)} </b>}<span class="faint"><Text of={details.filter(Boolean).join(', ')} /></span></span>
    <b class="number">{point && value(point.value)}</b>
  </li>;
}

function RunChart(props: ChartProps & SharedState): JSX.Element {
  const { lines, metric, logarithmic, height, hovered, cursorStep, onCursor } = props;
  const box = useRef<HTMLDivElement>(null);
  const width = useWidth(box);
  const clipID = useId();

  const [low, high] = valueRange(props);
  const yTicks = (logarithmic ? logTicks : linearTicks)([low, high], Math.floor(height / pixelsPerYTick));
  const yLabels = tickLabels(yTicks, '');
  const left = 14 + labelCharWidth * Math.max(3, ...yLabels.map((label) => label.length));
  const right = Math.max(left + 1, width - inset.right);
  const bottom = height - inset.bottom;
  const lastStep = Math.max(1, ...lines.map((line) => line.curve?.points.at(-1)?.step ?? 0));
  const xTicks = linearTicks([0, lastStep], Math.max(2, Math.floor(width / pixelsPerXTick)), 1);
  const xLabels = tickLabels(xTicks, '');
  const scale = (v: number): number => (logarithmic ? Math.log10(v) : v);
  const x = (step: number): number => left + (right - left) * step / lastStep;
  const y = (v: number): number => {
    const fraction = (scale(v) - scale(low)) / (scale(high) - scale(low));
    return bottom - (bottom - inset.top) * Math.max(-100, Math.min(100, fraction)); // browsers drop paths with huge coordinates
  };
  const moveCursor = (e: PointerEvent): void => {
    const step = Math.round(lastStep * (e.clientX - (box.current?.getBoundingClientRect().left ?? 0) - left) / (right - left));
    onCursor(step >= 0 && step <= lastStep ? { metric, step } : null);
  };

  const markTexts: { x: number; y: number }[] = [];
  const drawMark = (mark: string, point: Point): JSX.Element => {
    const at = { x: x(point.step), y: Math.max(inset.top, Math.min(bottom, y(point.value))) };
    const overlaps = markTexts.some((other) => Math.abs(other.x - at.x) < markTextWidth && Math.abs(other.y - at.y) < markTextHeight);
    if (!overlaps) markTexts.push(at);
    return <EndMark mark={mark} {...at} textOnLeft={at.x > right - markTextWidth} hasText={!overlaps} />;
  };
  const drawLine = (line: ChartLine): JSX.Element | null => {
    const points = visiblePoints(line, logarithmic);
    const end = points.at(-1);
    if (!end) return null;
    const mark = runMark(line.run);
    // A curve that ends outside the axis is marked where the curve leaves the chart.
    const last = points[points.findLastIndex((p) => p.value >= low && p.value <= high) + 1] ?? end;
    const classes = ['run-line', line.style, line.isBest ? 'best' : '', hovered && hovered !== line.run.job_id ? 'dimmed' : ''];
    return <g key={line.run.job_id} class={classes.join(' ')} data-run={line.run.job_id}>
      <title>{plain(line.run.job_id)}</title>
      <path clip-path={`url(#${clipID})`} d={`M${points.map((p) => `${x(p.step).toFixed(1)} ${y(p.value).toFixed(1)}`).join('L')}`} />
      {points.length === 1 && <circle cx={x(end.step)} cy={y(end.value)} r={3} />}
      {mark && drawMark(mark, last)}
    </g>;
  };

  return <figure class="run-chart" aria-busy={lines.some((line) => !line.curve)}>
    <figcaption><Text of={metric} /></figcaption>
    <div ref={box}>
      <svg height={height} role="img" aria-label={`${plain(metric)} by step`}
        onPointerMove={moveCursor} onPointerLeave={() => onCursor(null)}>
        <clipPath id={clipID}><rect x={left} y={inset.top} width={right - left} height={bottom - inset.top} /></clipPath>
        {yTicks.map((tick, i) => <g key={i} class="tick y"><line x1={left} x2={right} y1={y(tick)} y2={y(tick)} /><text x={left - 8} y={y(tick) + 4} text-anchor="end">{yLabels[i]}</text></g>)}
        {xTicks.map((tick, i) => <g key={i} class="tick"><line x1={x(tick)} x2={x(tick)} y1={inset.top} y2={bottom} /><text x={x(tick)} y={bottom + 16} text-anchor="middle">{xLabels[i]}</text></g>)}
        <text x={(left + right) / 2} y={height - 4} text-anchor="middle">{cursorStep === null ? 'Step' : `Step ${whole(cursorStep)}`}</text>
        {cursorStep !== null && cursorStep <= lastStep
          && <line class="cursor" x1={x(cursorStep)} x2={x(cursorStep)} y1={inset.top} y2={bottom} />}
        {lines.toSorted((a, b) => Number(a.isBest || !!runMark(a.run)) - Number(b.isBest || !!runMark(b.run))).map(drawLine)}
      </svg>
    </div>
  </figure>;
}

/** The legend describes the chart under the pointer, or else the first chart. */
export function RunCharts({ charts }: { charts: ChartProps[] }): JSX.Element | null {
  const [hovered, setHovered] = useState('');
  const [cursor, setCursor] = useState<Cursor | null>(null);
  const described = charts.find((chart) => chart.metric === cursor?.metric) ?? charts[0];
  if (!described) return null;
  const [low, high] = valueRange(described);
  const cursorStep = cursor?.step ?? null;
  const height = charts.length > 1 ? gridChartHeight : singleChartHeight;
  return <div class="run-charts">
    <div class="chart-grid">
      {charts.map((chart) => <RunChart key={chart.metric} {...chart}
        height={height} hovered={hovered} cursorStep={cursorStep} onCursor={setCursor} />)}
    </div>
    <ul class="run-legend" aria-label="Legend">
      {described.lines.map((line) => <LegendEntry key={line.run.job_id} line={line} step={cursorStep} onHover={setHovered}
        clipped={(line.curve?.points ?? []).some((p) => p.value < low || p.value > high)} />)}
    </ul>
  </div>;
}
