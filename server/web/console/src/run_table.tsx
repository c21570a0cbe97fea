// Lists the runs of a comparison in a sortable table, one page at a time.
import type { JSX } from 'preact';

import { path } from './api';
import { chartedMetrics } from './chart_selection';
import { now, plain, span, value, whole } from './format';
import { findMetric, latestText, stateWithProblem } from './health';
import { tone } from './model';
import { State, Text } from './parts';
import { choose, chosen, go } from './route';
import { maxDrawnRuns, toggleDrawn } from './run_selection';
import type { Run, RunList } from './run_types';
import { Pager, SortHeader, type SortKey, chosenPage, compareKeys } from './table';
import { Message } from './users';

const pageSize = 25;

interface Column {
  /** The value of the URL's sort parameter. */
  id: string;
  title: string;
  class: string;
  key: (run: Run) => SortKey;
  cell: (run: Run) => JSX.Element | string;
}

/** Returns a run's best value of the metric by which the runs are ranked. */
export function bestValue(list: RunList, run: Run): number | undefined {
  const metric = findMetric(run.metrics, list.metric);
  if (!metric || !Number(metric.count)) return undefined;
  return list.goal === 'METRIC_GOAL_MAX' ? metric.max : metric.min;
}

function numberColumn(id: string, title: string, key: (run: Run) => number | undefined, format: (n: number) => string): Column {
  const cell = (run: Run): string => {
    const n = key(run);
    return n === undefined ? '–' : format(n);
  };
  return { id, title, class: 'number', key, cell };
}

function parameterColumn(name: string): Column {
  const key = (run: Run): SortKey => {
    const text = run.parameters[name];
    return text && Number.isFinite(Number(text)) ? Number(text) : text;
  };
  return { id: `parameter.${name}`, title: name, class: 'parameter', key, cell: (run) => <Text of={run.parameters[name] ?? '–'} /> };
}

function latestColumn(name: string): Column {
  const key = (run: Run): SortKey => {
    const metric = findMetric(run.metrics, name);
    return metric && Number(metric.count) && !metric.non_finite ? metric.last : undefined;
  };
  return { id: `last.${name}`, title: `Last ${name}`, class: 'number', key, cell: (run) => latestText(findMetric(run.metrics, name)) || '–' };
}

const stateOfRun = (run: Run): string => stateWithProblem(run.state, run.problem);
const duration = (run: Run): number | undefined => (Number(run.started_ms) ? (Number(run.finished_ms) || now()) - Number(run.started_ms) : undefined);

function columnsOf(list: RunList): Column[] {
  const positions = new Map(list.runs.map((run, i) => [run, i + 1]));
  const name = (run: Run): JSX.Element => <>
    <a href={`/jobs/${path(run.job_id)}`}><Text of={run.job_id} /></a>{run.job_id === list.best_job_id && <b> best</b>}
    {(run.problem || run.reason) && <div class="why"><Message of={run.reason || (run.problem?.text ?? '')} /></div>}
  </>;
  return [
    numberColumn('position', '#', (run) => positions.get(run), whole),
    { id: 'job', title: 'Run', class: 'run', key: (run) => run.job_id, cell: name },
    { id: 'state', title: 'State', class: '', key: stateOfRun, cell: (run) => <State name={stateOfRun(run)} /> },
    ...list.parameter_names.map(parameterColumn),
    ...(list.metric ? [numberColumn('best', `Best ${list.metric}`, (run) => bestValue(list, run), value), latestColumn(list.metric)] : []),
    ...chartedMetrics(list).slice(1).map(latestColumn),
    numberColumn('step', 'Step', (run) => (run.metrics ? Number(run.metrics.step) : undefined), whole),
    numberColumn('duration', 'Duration', duration, span),
  ];
}

function Header({ column, direction }: { column: Column; direction: number }): JSX.Element {
  const sort = (): void => go(choose({ sort: column.id, order: direction > 0 ? 'desc' : '', page: '' }), true);
  return <SortHeader title={column.title} kind={column.class} direction={direction} onSort={sort} />;
}

/** styles has the line style of each run that the chart draws. */
export function RunTable({ list, styles }: { list: RunList; styles: ReadonlyMap<string, string> }): JSX.Element {
  const columns = columnsOf(list);
  const sorted = columns.find((column) => column.id === chosen('sort')) ?? columns[0];
  const direction = chosen('order') === 'desc' ? -1 : 1;
  const runs = list.runs.map((run) => ({ run, key: sorted?.key(run) })).toSorted((a, b) => compareKeys(a.key, b.key, direction));
  const pages = Math.ceil(runs.length / pageSize);
  const page = chosenPage('page', pages);
  return <>
    <div class="scroll" role="region" aria-label="Table of runs" tabIndex={0}>
      <table class="list sortable runs">
        <thead><tr><th scope="col">Draw</th>{columns.map((column) => <Header key={column.id} column={column} direction={column === sorted ? direction : 0} />)}</tr></thead>
        <tbody>{runs.slice((page - 1) * pageSize, page * pageSize).map(({ run }) => <tr key={run.job_id} class={tone(stateOfRun(run))}>
          <td class="check">
            <input type="checkbox" aria-label={`Draw ${plain(run.job_id)}`} checked={styles.has(run.job_id)} disabled={!styles.has(run.job_id) && styles.size >= maxDrawnRuns}
              onChange={() => toggleDrawn([...styles.keys()], run.job_id)} />
            {styles.has(run.job_id) && <i class={`swatch ${styles.get(run.job_id)}`} />}
          </td>
          {columns.map((column) => <td key={column.id} class={column.class}>{column.cell(run)}</td>)}
        </tr>)}</tbody>
      </table>
    </div>
    <Pager parameter="page" pages={pages} nouns="runs" />
  </>;
}
