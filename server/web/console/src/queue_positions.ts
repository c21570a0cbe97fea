// Reads the queue positions of pending jobs from ExplainJob, as the job page and llmos why do.
import { useEffect, useRef, useState } from 'preact/hooks';

import { call, only, path } from './api';
import type { Explanation } from './types';

// Each explanation costs the leader several scheduler passes. The jobs are therefore explained one
// at a time, and the pause after a round grows with the round's duration.
const minPauseMS = 2000;
const pausePerBusyMS = 9;

/** Returns the positions by job ID. The position is 0 if the job is not waiting for capacity. */
export function useQueuePositions(jobIDs: string[]): ReadonlyMap<string, number> {
  const [positions, setPositions] = useState<ReadonlyMap<string, number>>(new Map());
  const latestIDs = useRef(jobIDs);
  latestIDs.current = jobIDs;
  const hasJobs = jobIDs.length > 0;
  useEffect(() => {
    const unmounted = new AbortController();
    let timer = 0;
    const refresh = async (): Promise<void> => {
      const started = performance.now();
      const found = new Map<string, number>();
      for (const id of document.hidden ? [] : latestIDs.current) {
        // A job that cannot be explained has no position until the next round.
        const explanation = await call<Explanation>('GET', only(`/jobs/${path(id)}:explain`, 'position'), { signal: unmounted.signal }).catch(() => null);
        if (unmounted.signal.aborted) return;
        if (explanation) found.set(id, explanation.position ?? 0);
      }
      if (!document.hidden) setPositions(found);
      timer = window.setTimeout(refresh, Math.max(minPauseMS, pausePerBusyMS * (performance.now() - started)));
    };
    if (hasJobs) void refresh();
    return () => {
      unmounted.abort();
      clearTimeout(timer);
    };
  }, [hasJobs]);
  return positions;
}
