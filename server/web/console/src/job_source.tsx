// Shows what a job runs: its commands and its git commit.
import type { JSX } from 'preact';

import { Text, quoted } from './parts';
import type { JobSpec, Role } from './types';

/** The labels in which the CLI records the git state of the submitted code. */
export const gitLabels = { commit: 'git-commit', dirty: 'git-dirty' };

/** Returns a role's command as a user would type it. A job file's script is stored as sh -c SCRIPT. */
function commandText(role: Role): string {
  const argv = [...role.command, ...role.args ?? []];
  const [program = '', flag, script = ''] = argv;
  if (argv.length === 3 && flag === '-c' && /^(\/bin\/)?sh$/.test(program)) return script.trimEnd();
  return argv.map(quoted).join(' ');
}

export function JobSource({ spec }: { spec: JobSpec }): JSX.Element {
  const commit = spec.labels[gitLabels.commit];
  return <dl class="facts source">
    {spec.roles.map((role) => <div key={role.name}>
      <dt>Command{spec.roles.length > 1 && <> of <Text of={role.name} /></>}{role.image && <> in <Text of={role.image} /></>}</dt>
      <dd>{commandText(role) ? <pre tabIndex={0}><Text of={commandText(role)} /></pre> : 'The default command'}</dd>
    </div>)}
    {commit && <div>
      <dt>Git commit at submission</dt>
      <dd><code><Text of={commit} /></code>{spec.labels[gitLabels.dirty] === 'true' && <span class="warn-text"> with uncommitted changes</span>}</dd>
    </div>}
  </dl>;
}
