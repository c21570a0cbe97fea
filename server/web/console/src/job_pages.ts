// Reads a job list that can have several pages.
import { newer } from './api';
import type { Jobs } from './types';

/** Like `newer`, but returns the jobs of all pages. The path must set `newest`. */
export const allJobPages: typeof newer<Jobs> = async (path, tag, gone) => {
  const all = await newer<Jobs>(path, tag, gone);
  while (all?.data.more && all.data.jobs[0]) {
    const before = encodeURIComponent(all.data.jobs[0].job.id);
    const page = await newer<Jobs>(path.replace('?', `?before=${before}&`), '', gone);
    all.tag = ''; // the first page's tag does not cover the other pages
    if (!page?.data.jobs.length) break;
    all.data = { ...page.data, jobs: [...page.data.jobs, ...all.data.jobs] };
    all.size += page.size;
  }
  return all;
};
