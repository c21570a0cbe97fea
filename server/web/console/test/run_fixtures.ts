// Submits the jobs that the tests of runs look at, and has helpers for their checks.
import { execFile } from 'node:child_process';
import { promisify } from 'node:util';

import type { Page } from 'playwright-core';

import { check, env } from './browser';

export const divergedIndex = 11;
export const crashedIndex = 4;
export const explodedIndex = 10;
export const bestIndex = 9;

const sweepRuns = 12;

// The loss falls faster with a higher index. One run explodes but stays finite, and another reaches NaN.
const sweepProgram = `BEGIN {
  run = ENVIRON["LLMOS_ARRAY_INDEX"]; srand(run)
  for (step = 1; step <= 200; step++) {
    loss = 0.2 + 2.1 * exp(-step * (run + 1) / 500) + rand() / 50
    if (run == ${explodedIndex} && step > 60) loss *= 1.1 ^ (step - 60)
    if (run == ${divergedIndex} && step > 25) loss *= 1.3 ^ (step - 25)
    if (run == ${crashedIndex} && step == 120) { print "RuntimeError: CUDA out of memory" > "/dev/stderr"; exit 1 }
    print "@llmos step=" step, "steps=200", "loss=" (run == ${divergedIndex} && step >= 90 ? "nan" : loss), "accuracy=" 1 / (1 + loss)
  }
}`;

export const role = (command: string[], gpus = 0): object =>
  ({ name: 'worker', count: 1, command, resources: { cpu_milli: 50, memory_bytes: 64 << 20, gpus } });

export const sweepSpec: object = {
  name: 'sweep',
  roles: [role(['awk', sweepProgram])],
  array: {
    count: sweepRuns,
    parameters: [
      { name: 'lr', values: ['1e-5', '3e-5', '1e-4', '2e-4', '3e-4', '5e-4', '0.001', '0.002', '0.003', '0.01', '0.1', '1'] },
      { name: 'batch', values: Array.from({ length: sweepRuns }, (_, i) => (i === crashedIndex ? '4096' : '64')) },
    ],
  },
};

// The MLflow line follows more lines than the console reads from the start of a log. The lines
// share one stream, because the order of two streams in a log is undefined.
const divergingScript = String.raw`printf '\033[34m\033[1mwandb\033[0m: 🚀 View run at \033[34m\033[4mhttps://wandb.example/team/demo/runs/x1\033[0m\n' >&2
echo 'TensorBoard 2.18.0 at http://localhost:6006/ (Press CTRL+C to quit)' >&2
echo 'wandb: View run at javascript:alert(1)' >&2
echo 'wandb: View run at https://wandb.example@other.example/' >&2
seq 3000 >&2
echo '🏃 View run calm-owl-7 at: http://mlflow.example:5000/#/experiments/1/runs/ab12' >&2
for i in $(seq 11); do echo "@llmos step=$i steps=100 loss=$((40 / (i + 9))).$((9 - i % 10))"; sleep 0.2; done
echo '@llmos step=12 steps=100 loss=nan'
sleep 3600`;

export const divergingSpec: object = { name: 'diverges', roles: [role(['sh', '-c', divergingScript])] };
export const gpuArraySpec: object = { name: 'six', roles: [role(['sleep', '3600'], 1)], array: { count: 6 } };
export const gpuServiceSpec: object = { name: 'two', kind: 'JOB_KIND_SERVICE', roles: [{ ...role(['sleep', '3600'], 1), ports: ['http'] }], service: { replicas_min: 2, replicas_max: 2 } };

/** Runs a shell script in the test's project directory, and returns its output. */
export async function shell(script: string): Promise<string> {
  return (await promisify(execFile)('sh', ['-ec', script], { cwd: env('PROJECT_DIR') })).stdout.trim();
}

/** Sends a request to the HTTP API, and returns the response. */
export function post<T>(page: Page, path: string, request: object): Promise<T> {
  return page.evaluate(async ({ url, body }) => {
    const response = await fetch(url, { method: 'POST', headers: { 'Content-Type': 'application/json' }, body });
    if (!response.ok) throw new Error(`POST ${url} returned ${await response.text()}`);
    return response.json() as Promise<T>;
  }, { url: `/api/v1${path}`, body: JSON.stringify(request) });
}

/** Submits a job through the HTTP API, and returns the job's ID. */
export const submit = async (page: Page, spec: object): Promise<string> => (await post<{ job_id: string }>(page, '/jobs', { spec })).job_id;

export function checkEqual(what: string, got: unknown, want: unknown): void {
  check(JSON.stringify(got) === JSON.stringify(want), `${what} = ${JSON.stringify(got)}, want ${JSON.stringify(want)}`);
}
