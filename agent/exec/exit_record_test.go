package exec

import (
	"os"
	"path/filepath"
	"testing"
)

func TestReadExitInfersFieldsOmittedByOlderShims(t *testing.T) {
	for _, c := range []struct {
		record                   string
		programFailed, oomKilled bool
	}{
		{`{"state":"failed","exit_code":1,"reason":"exit 1"}`, true, false},
		{`{"state":"failed","exit_code":137,"reason":"OOM killed: 64 MiB limit"}`, false, true},
		{`{"state":"failed","exit_code":1,"reason":"its time limit has passed"}`, false, false},
		{`{"state":"failed","exit_code":1,"reason":"any text","program_failed":true,"oom_killed":true}`, true, true},
	} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, exitFile), []byte(c.record), 0o600); err != nil {
			t.Fatal(err)
		}
		got, err := ReadExit(dir)
		if err != nil || got.ProgramFailed != c.programFailed || got.OOMKilled != c.oomKilled {
			t.Errorf("ReadExit(%s) = %+v, %v; want ProgramFailed %v and OOMKilled %v", c.record, got, err, c.programFailed, c.oomKilled)
		}
	}
}
