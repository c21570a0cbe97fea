// A shell beside a task, in a terminal. The terminal's library is loaded here alone.
import type { Terminal } from '@xterm/xterm';
import type { JSX } from 'preact';
import { useEffect, useRef, useState } from 'preact/hooks';

import { faultOf, path } from './api';
import { Command, Failure, Text, quoted } from './parts';
import { chosen } from './route';
import type { Fault } from './types';

interface Last { exit_code?: number; error?: Fault }

export function ShellPage({ id }: { id: string }): JSX.Element {
  const box = useRef<HTMLDivElement>(null);
  const [last, setLast] = useState<Last | null>(null);
  const rank = /^\d+$/.test(chosen('rank')) ? chosen('rank') : '0';
  useEffect(() => {
    let gone = false;
    let socket: WebSocket | undefined;
    let terminal: Terminal | undefined;
    let watch: ResizeObserver | undefined;
    void import('./terminal').then(({ open }) => {
      if (gone || !box.current) return;
      const made = open(box.current);
      terminal = made.terminal;
      const { rows, cols } = made.terminal;
      const scheme = location.protocol === 'https:' ? 'wss' : 'ws';
      const s = new WebSocket(`${scheme}://${location.host}/api/v1/jobs/${path(id)}/ranks/${rank}:exec?tty=true&rows=${rows}&cols=${cols}`);
      socket = s;
      s.binaryType = 'arraybuffer';
      let said: Last | null = null;
      s.onmessage = (e: MessageEvent<ArrayBuffer | string>) => {
        if (typeof e.data === 'string') said = JSON.parse(e.data) as Last;
        else made.terminal.write(new Uint8Array(e.data));
      };
      s.onclose = () => { if (!gone) setLast(said ?? { error: { ...faultOf(new Error('the connection to the task was closed')), hint: 'reload the page to open a new shell' } }); };
      s.onopen = () => made.terminal.focus();
      const send = (data: string | Uint8Array<ArrayBuffer>): void => { if (s.readyState === WebSocket.OPEN) s.send(data); };
      const encoder = new TextEncoder();
      made.terminal.onData((text) => send(encoder.encode(text)));
      made.terminal.onBinary((text) => send(Uint8Array.from(text, (c) => c.charCodeAt(0))));
      made.terminal.onResize((size) => send(JSON.stringify({ rows: size.rows, cols: size.cols })));
      watch = new ResizeObserver(() => made.fit());
      watch.observe(box.current);
    }, (err: unknown) => setLast({ error: faultOf(err) }));
    return () => { gone = true; watch?.disconnect(); socket?.close(); terminal?.dispose(); };
  }, [id, rank]);
  return <main class="full">
    <p class="crumbs"><a href={`/jobs/${path(id)}`}><Text of={id} /></a> / Shell in rank {rank}</p>
    <h1 class="hidden">Shell in rank {rank} of <Text of={id} /></h1>
    {last?.error && <Failure fault={last.error} />}
    {last?.exit_code !== undefined && <p class="note" role="status">The shell exited with code {last.exit_code}.</p>}
    <div class="shell" ref={box} />
    <p class="foot"><Command line={`llmos exec ${quoted(id)}${rank === '0' ? '' : `.${rank}`}`} /></p>
  </main>;
}
