// Pages of a large cluster. What three small nodes say is multiplied on its way to the browser.
import type { Page } from 'playwright-core';

import type { JobView, NodeView } from '../src/types';
import { ask, check } from './browser';

const ranks = 1000;
const perNode = 8;

const nodeName = (i: number): string => `gpu-${String(i).padStart(3, '0')}`;

/** A job of 1,000 ranks, of which one stands still. */
function manyRanks(view: JobView): JobView {
  const [task] = view.tasks;
  const [said] = view.progress;
  if (!task || !said) return view;
  const now = Date.now();
  const id = 'pretrain-70b-1';
  return { ...view, job: { ...view.job, id, spec: { ...view.job.spec, name: 'pretrain-70b', roles: view.job.spec.roles.map((r) => ({ ...r, count: ranks })) }, saved_ms: String(now - 180_000), saved_step: '41500' },
    tasks: Array.from({ length: ranks }, (_, rank) => ({ ...task, id: `${id}.e1.r${rank}`, rank, node_id: nodeName(Math.floor(rank / perNode)) })),
    progress: Array.from({ length: ranks }, (_, rank) => ({ ...said, rank, step: rank === 417 ? '41873' : '41874', steps: '100000', values: { loss: 1.83 },
      sample: { cpu_milli: '5200', memory_bytes: '91268055040', gpu_memory_bytes: '77309411328', gpu_percent: rank === 417 ? 0 : 100 } })),
    stalls: [{ rank: 417, since_ms: String(now - 900_000), step: '41873', front_step: '41874' }],
    problem: { kind: 'PROBLEM_KIND_STALLED', text: 'rank 417 has made no progress for 15m0s; it is at step 41873, while others are at step 41874', step: '41873', rank: 417 }, allocations: [] };
}

/** 1,000 nodes of 8 devices, with each thing that can be wrong with one. */
function manyNodes(nodes: NodeView[]): NodeView[] {
  const [first] = nodes;
  const device = first?.node.devices[0];
  if (!first || !device) return nodes;
  return Array.from({ length: ranks }, (_, i) => {
    const id = nodeName(i);
    const devices = Array.from({ length: perNode }, (_, d) => ({ ...device, id: `${id}-${d}`, index: d, health: i === 7 && d === 3 ? 'DEVICE_HEALTH_FAILED' : 'DEVICE_HEALTH_OK', reason: i === 7 && d === 3 ? 'XID 79: the GPU has fallen off the bus' : '' }));
    const held = (d: number): boolean => i < 900 || d < 4;
    return { ...first, tasks: perNode, node: { ...first.node, id, name: id, devices, state: i === 12 ? 'NODE_STATE_LOST' : 'NODE_STATE_READY',
      drain: i === 30 ? { since_ms: String(Date.now()), stop_at_ms: '0', reason: 'new fan', user: 'ann' } : null },
      account: first.account && { ...first.account, devices: devices.map((d) => ({ device_id: d.id, available: true, share_allocated: held(d.index) ? 1000 : 0 })) },
      sample: { devices: devices.map((d) => ({ device_id: d.id, percent: i === 5 ? 0 : held(d.index) ? 97 : 0, memory_used_bytes: '77309411328', celsius: 64, milliwatt: '612000' })) } };
  });
}

export async function large(page: Page, home: string, portray: (page: Page, name: string) => Promise<void>): Promise<void> {
  const job = manyRanks(await ask<JobView>(page, '/api/v1/jobs/steps-1'));
  const nodes = manyNodes((await ask<{ nodes: NodeView[] }>(page, '/api/v1/nodes')).nodes);
  await page.route('**/api/v1/jobs/pretrain-70b-1', (route) => route.fulfill({ json: job }));
  await page.route(/\/api\/v1\/nodes(\?.*)?$/, (route) => route.fulfill({ json: { nodes } }));
  await page.goto(home + 'jobs/pretrain-70b-1');
  await page.getByText(/rank 417 has made no progress for 15m0s/i).waitFor();
  check((await page.locator('.squares i').count()) === ranks, 'not every rank has its square');
  await portray(page, 'job-1000-ranks');
  await page.goto(home + 'nodes');
  await page.getByText('XID 79').or(page.getByRole('link', { name: 'gpu-012' })).first().waitFor();
  await portray(page, 'nodes-1000');
}
