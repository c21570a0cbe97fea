// Orders the metrics that a job reports by their likely importance.

function importance(name: string): number {
  if (name === 'loss') return 0;
  if (/loss/i.test(name) && !/scale/i.test(name)) return 1;
  if (/runtime|per_s/i.test(name) || name === 'epoch') return 4; // these describe the run and not the model
  return /^(eval|val|test)|acc|reward|score/i.test(name) ? 2 : 3;
}

/** Sorts losses first, then scores, then other metrics, and then measures of speed. */
export const compareMetrics = (a: string, b: string): number => importance(a) - importance(b) || Number(a > b) - Number(a < b);
