package taskenv

import (
	"net"
	"path/filepath"
	"slices"
	"testing"

	"llmos/agent/exec"
	"llmos/agent/exec/processsetup"
)

// TestAPISocketPathIsUsableByTask checks that the socket path in a task's environment leads to the
// task's API socket, also inside a container. If no path is short enough for a Unix socket, the
// task gets no path.
func TestAPISocketPathIsUsableByTask(t *testing.T) {
	s := newSiteWithLongPath(t)
	a := shellTask(t, firstAttemptTaskID, "true")
	a.Role.Image = "trainer"
	spec, err := s.Prepare(a, 1)
	if err != nil {
		t.Fatal(err)
	}
	taskPath := processsetup.Getenv(spec.Env, "LLMOS_API")
	l, err := net.Listen("unix", taskPath)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	dirPath := filepath.Dir(s.APISocketPath(firstAttemptTaskID))
	if names, err := filepath.Glob(dirPath + "/*"); err != nil || !slices.Equal(names, []string{s.APISocketPath(firstAttemptTaskID)}) {
		t.Errorf("the task's socket path %s resolves to %v, %v; want %s", taskPath, names, err, s.APISocketPath(firstAttemptTaskID))
	}
	if want := (exec.Mount{Source: dirPath, Target: filepath.Dir(taskPath), ReadOnly: true}); !slices.Contains(spec.Mounts, want) {
		t.Errorf("the container has the mounts %v, want them to include %v", spec.Mounts, want)
	}

	const process = "j-1.e1.r2"
	if spec, err = s.Prepare(shellTask(t, process, "true"), 1); err != nil {
		t.Fatal(err)
	}
	if got := s.ExpandShortPath(process, processsetup.Getenv(spec.Env, "LLMOS_API")); got != s.APISocketPath(process) {
		t.Errorf("LLMOS_API expands to %s, want the agent's socket %s", got, s.APISocketPath(process))
	}

	s.ShortLinkDir = ""
	if spec, err = s.Prepare(shellTask(t, "j-1.e1.r1", "true"), 1); err != nil {
		t.Fatal(err)
	}
	if long := processsetup.Getenv(spec.Env, "LLMOS_API"); long != "" {
		t.Errorf("LLMOS_API is set to a path of %d bytes, want it unset because the path is too long for a socket", len(long))
	}
}
