// Lists the usage of queues, users or days in a sortable table, one page at a time.
import type { JSX } from 'preact';

import { capitalize } from './format';
import { choose, chosen, go } from './route';
import { Pager, SortHeader, type SortKey, chosenPage, compareKeys } from './table';
import { type Measure, type UsageSum, allocated, allocatedParts, idle, meanWait, started, unmeasured, used, utilization } from './usage';

export type GroupColumn = 'day' | 'queue' | 'user';

const pageSize = 20;
const lowUtilizationPercent = 50;

/** The keys are the values of the URL's sort parameters. */
const columns = new Map<string, Measure>(Object.entries({ allocated, used, idle, unmeasured, utilization, started, wait: meanWait }));

interface TableProps {
  /** Names the first column and prefixes the table's URL parameters. */
  group: GroupColumn;
  sums: ReadonlyMap<string, UsageSum>;
  /** Returns the text by which the first column is sorted. */
  name: (key: string) => string;
  cell: (key: string) => JSX.Element | string;
}

/** Repeats the row's GPU hours as a stacked bar. The bar is full at max hours. */
function PartsBar({ sum, max }: { sum: UsageSum; max: number }): JSX.Element {
  return <div class="parts">{allocatedParts.map(([style, part]) => <i key={style} class={style} style={{ width: `${100 * (part.value(sum) ?? 0) / (max || 1)}%` }} />)}</div>;
}

function cellClass(column: Measure, sum: UsageSum): string {
  if (column.value(sum) === undefined) return 'number faint';
  const isLow = (utilization.value(sum) ?? 100) < lowUtilizationPercent;
  return isLow && (column === idle || column === utilization) ? 'number warn-text' : 'number';
}

export function UsageTable({ group, sums, name, cell }: TableProps): JSX.Element {
  const [sortParameter, orderParameter, pageParameter] = [`${group}_sort`, `${group}_order`, `${group}_page`];
  const requested = chosen(sortParameter);
  const sorted = requested === 'name' || columns.has(requested) ? requested : group === 'day' ? 'name' : 'idle';
  const direction = (chosen(orderParameter) || (sorted === 'name' ? 'asc' : 'desc')) === 'asc' ? 1 : -1;
  const header = (id: string, title: string, kind: string): JSX.Element => {
    const order = id !== sorted ? '' : direction > 0 ? 'desc' : 'asc';
    return <SortHeader key={id} title={title} kind={kind} direction={id === sorted ? direction : 0}
      onSort={() => go(choose({ [sortParameter]: id, [orderParameter]: order, [pageParameter]: '' }), true)} />;
  };
  const sortKey = (key: string, sum: UsageSum): SortKey => (sorted === 'name' ? name(key) : columns.get(sorted)?.value(sum));
  const rows = [...sums].map(([key, sum]) => ({ key, sum, order: sortKey(key, sum) }))
    .toSorted((a, b) => compareKeys(a.order, b.order, direction) || b.sum.allocated - a.sum.allocated);
  const maxHours = rows.reduce((max, row) => Math.max(max, row.sum.allocated), 0);
  const pages = Math.ceil(rows.length / pageSize);
  const page = chosenPage(pageParameter, pages);
  return <>
    <div class="scroll" role="region" aria-label={`Usage by ${group}`} tabIndex={0}>
      <table class="list sortable usage">
        <thead><tr>{header('name', capitalize(group), 'name')}<td class="room-cell" />{[...columns].map(([id, column]) => header(id, column.title, 'number'))}</tr></thead>
        <tbody>{rows.slice((page - 1) * pageSize, page * pageSize).map(({ key, sum }) => <tr key={key}>
          <td class="name">{cell(key)}</td>
          <td class="room-cell"><PartsBar sum={sum} max={maxHours} /></td>
          {[...columns].map(([id, column]) => <td key={id} class={cellClass(column, sum)}>{column.text(sum)}</td>)}
        </tr>)}</tbody>
      </table>
    </div>
    <Pager parameter={pageParameter} pages={pages} nouns={`${group}s`} />
  </>;
}
