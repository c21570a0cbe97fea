package jobspec

import "testing"

func TestLocalDirIsResolvedWithTheClientsConventions(t *testing.T) {
	for _, c := range []struct{ file, dir, local, workdir string }{
		{"/home/ann/job.yaml", "../src", "/home/src", "/home/src"},
		{`/home/a\b/job.yaml`, ".", `/home/a\b`, `/home/a\b`},
		{`C:\Users\ann\job.yaml`, "src", `C:\Users\ann\src`, "/"},
		{`\\nas\team\job.yaml`, `..\src`, `\\nas\team\..\src`, "/"},
		{`C:\job.yaml`, `D:\src`, `D:\src`, "/"},
	} {
		if local := resolveLocalDir(c.file, c.dir); local != c.local || WorkdirFor(local) != c.workdir {
			t.Errorf("resolveLocalDir() for %s in %s = %s with workdir %s, want %s and %s", c.dir, c.file, local, WorkdirFor(local), c.local, c.workdir)
		}
	}
}
