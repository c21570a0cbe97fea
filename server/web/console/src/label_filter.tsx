// Filters the job list by labels. Each label is a URL parameter of the form NAME=VALUE.
import type { JSX, TargetedSubmitEvent } from 'preact';

import { plain } from './format';
import { Text } from './parts';
import { choose, chosenAll, go } from './route';

const withLabels = (labels: string[]): string => choose({ label: [...new Set(labels)], before: '' });

/** Returns the URL of the list of all jobs that have a label. */
export const labelLink = (name: string, value: string): string => `/?${new URLSearchParams({ label: `${name}=${value}` })}`;

function addLabel(e: TargetedSubmitEvent<HTMLFormElement>): void {
  e.preventDefault();
  const label = e.currentTarget.querySelector('input')?.value ?? '';
  e.currentTarget.reset();
  if (label) go(withLabels([...chosenAll('label'), label]), true);
}

export function LabelInput(): JSX.Element {
  return <form onSubmit={addLabel}>
    <input type="text" aria-label="Filter by label" placeholder="Label (NAME=VALUE)" pattern="[^=]+=.*" enterkeyhint="search"
      title="Enter a label such as team=nlp, and press Enter." autocomplete="off" spellcheck={false} />
  </form>;
}

/** Lists the labels of the filter. Selecting a label removes that label. */
export function ActiveLabels(): JSX.Element | null {
  const labels = [...new Set(chosenAll('label'))];
  if (labels.length === 0) return null;
  const remove = (label: string): void => go(withLabels(labels.filter((other) => other !== label)), true);
  return <div class="filters labels">
    <span class="faint">Labels:</span>
    {labels.map((label) => <button key={label} type="button" class="small" aria-label={`Remove the label ${plain(label)}`}
      onClick={() => remove(label)}><Text of={label} /><span aria-hidden="true">×</span></button>)}
  </div>;
}
