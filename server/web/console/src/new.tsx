// New job: will this run, and when?
import type { JSX } from 'preact';
import { useEffect, useRef, useState } from 'preact/hooks';

import { Refused, call, faultOf, getText, path } from './api';
import { bytes, count, plain } from './format';
import { bare } from './job';
import { Command, Failure, Moment, Text, mayChange } from './parts';
import { chosen, go } from './route';
import type { Fault, JobView, Plan } from './types';
import { Message } from './users';

const planAfter = 250; // without a key
const fileMost = 4 << 20; // as the API takes it

const examples: Record<string, [name: string, text: string]> = {
  one: ['Single command', `name: hello
command: |
  for i in 1 2 3; do echo "step $i"; sleep 1; done
`],
  train: ['Training job', `name: train
retries: 2                    # restart all ranks after a failure, up to 2 times
roles:
  - name: worker
    count: 4                  # 4 ranks that start together
    command: [python, /data/train.py]
    resources: {cpu: 4, memory: 32Gi, gpus: 1}
`],
  service: ['Service', `name: web
service: {replicas: 2}
roles:
  - name: server
    count: 1
    command: python3 -m http.server --bind $LLMOS_HOST $LLMOS_PORT_HTTP
    ports: [http]
`],
};

/** What is sent: a job file as it is, or JSON of the API. */
function wish(text: string, file: string): { body: string; type: string; file: string } {
  return text.trimStart().startsWith('{') ? { body: `{"spec":${text}}`, type: 'application/json', file } : { body: text, type: 'application/yaml', file };
}

/** Returns a job as a job file. The text is JSON if a job file cannot express the job. */
async function load(id: string): Promise<{ text: string; file: string }> {
  const { spec } = (await call<JobView>('GET', `/jobs/${path(id)}`)).job;
  const text = await getText(`/jobs/${path(id)}/file`).catch((err: unknown) => {
    if (err instanceof Refused && err.status === 409) return JSON.stringify(bare(spec), null, 2) + '\n';
    throw err;
  });
  return { text, file: `${spec.name || spec.generate_name}.yaml` };
}

function Outcome({ plan }: { plan: Plan }): JSX.Element {
  const nodes = new Map<string, { tasks: number; gpus: number; fetch: number }>();
  for (const t of plan.tasks) {
    const n = nodes.get(t.node_name) ?? { tasks: 0, gpus: 0, fetch: 0 };
    nodes.set(t.node_name, { tasks: n.tasks + 1, gpus: n.gpus + t.device_ids.length, fetch: n.fetch + Number(t.fetch_bytes) });
  }
  if (Number(plan.next_copy_ms)) return <div class="note"><p class="lead">The first run would start at <Moment ms={plan.next_copy_ms} />.</p></div>;
  const why = plan.explanation;
  return <div class={`note ${plan.starts_now ? 'good' : 'warn'}`}>
    <p class="lead">{plan.starts_now ? 'The job would start now.' : <>The job would be pending: <Message of={why?.reason ?? ''} /></>}</p>
    {why?.remedy && <p><Message of={why.remedy} /></p>}
    {!!why?.would_start.length && <p>The job could start now <b><Text of={why.would_start.join(', or ')} /></b>.</p>}
    {Number(why?.expected_start_ms) > 0 && <p>Expected start: <b><Moment ms={why?.expected_start_ms ?? 0} /></b>.</p>}
    {plan.evicts.length > 0 && <p class="bad-text">The job would preempt {plan.evicts.map((id, i) => <>{i > 0 && ', '}<a href={`/jobs/${path(id)}`}><Text of={id} /></a></>)}. Preempted jobs return to the queue.</p>}
    {nodes.size > 0 && <ul>{[...nodes].slice(0, 20).map(([name, n]) => <li key={name}>{count(n.tasks, 'task')}{n.gpus > 0 && <> with {count(n.gpus, 'GPU')}</>} on <Text of={name} />{n.fetch > 0 && `, after downloading ${bytes(n.fetch)}`}</li>)}</ul>}
  </div>;
}

export function NewPage(): JSX.Element {
  const [text, setText] = useState(() => (chosen('from') ? '' : examples[chosen('example') || 'one']?.[1] ?? ''));
  const [source, setSource] = useState(''); // file name of the job that is being edited
  const [plan, setPlan] = useState<Plan | null>(null);
  const [fault, setFault] = useState<Fault | null>(null);
  const [unread, setUnread] = useState<Fault | null>(null); // why a file was not taken
  const [busy, setBusy] = useState(false);
  const [over, setOver] = useState(false);
  const key = useRef('');
  const from = chosen('from');
  useEffect(() => {
    if (from) load(from).then((job) => { setSource(job.file); setText(job.text); }, (err: unknown) => setUnread(faultOf(err)));
  }, [from]);
  useEffect(() => {
    key.current = ''; // another text is another job
    const gone = new AbortController();
    const timer = window.setTimeout(() => {
      if (!text.trim()) { setPlan(null); setFault(null); return; }
      call<Plan>('POST', '/jobs:plan', { ...wish(text, source), signal: gone.signal }).then((p) => { setPlan(p); setFault(null); },
        (err: unknown) => { if (!gone.signal.aborted) { setPlan(null); setFault(faultOf(err)); } });
    }, planAfter);
    return () => { clearTimeout(timer); gone.abort(); };
  }, [text]);
  const take = async (file: File | undefined): Promise<void> => {
    setOver(false);
    if (!file) return;
    if (file.size > fileMost) { setUnread({ ...faultOf(new Error(`${plain(file.name)} is ${bytes(file.size)}; the limit for a job file is ${bytes(fileMost)}`)), hint: 'To use a data file, refer to its path in the job file, or add it as an input artifact.' }); return; }
    setUnread(null);
    setText(await file.text());
  };
  const submit = async (e: SubmitEvent): Promise<void> => {
    e.preventDefault();
    setBusy(true);
    key.current ||= crypto.randomUUID(); // sent again after a time-out, it makes no second job
    try {
      const made = await call<{ job_id: string }>('POST', '/jobs', { ...wish(text, source), key: key.current });
      go(`/jobs/${path(made.job_id)}`);
    } catch (err) {
      setFault(faultOf(err));
      setBusy(false);
    }
  };
  return <main onDragOver={(e) => { e.preventDefault(); setOver(true); }} onDragLeave={() => setOver(false)} onDrop={(e) => { e.preventDefault(); void take(e.dataTransfer?.files[0]); }}>
    <h1>New job</h1>
    <form class="new" onSubmit={submit}>
      <div>
        <div class="filters">
          <span class="faint">Examples:</span>
          {Object.entries(examples).map(([name, [title, example]]) => <button type="button" key={name} onClick={() => setText(example)}>{title}</button>)}
          <label class="button file">Open file <input type="file" accept=".yaml,.yml,.json,.sh,.sbatch,text/*" onChange={(e) => void take(e.currentTarget.files?.[0])} /></label>
        </div>
        <textarea id="jobfile" aria-label="Job file" class={over ? 'over' : ''} value={text} onInput={(e) => { setUnread(null); setText(e.currentTarget.value); }} spellcheck={false} rows={Math.min(40, Math.max(14, text.split('\n').length + 1))} />
        <p class="faint">You can also drop a job file here. Paths in the file must be absolute paths on the nodes.</p>
      </div>
      <div aria-live="polite">
        {unread && <Failure fault={unread} />}
        {fault && <Failure fault={fault} />}
        {plan && <Outcome plan={plan} />}
        <p><button type="submit" class="main" disabled={busy || !mayChange() || !text.trim()}>Submit</button></p>
        <p class="faint">Equivalent CLI command:</p><Command line="llmos run FILE" />
      </div>
    </form>
  </main>;
}
