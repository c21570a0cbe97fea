package exec

import (
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"llmos/agent/exec/docker"
)

// TestContainerRanksMayUseRankSyscalls runs two ranks. The second rank sets memory policies and
// takes a file descriptor from the first rank. Other calls must stay blocked.
func TestContainerRanksMayUseRankSyscalls(t *testing.T) {
	if _, err := os.Stat("/proc/self/numa_maps"); err != nil {
		t.Skip("the kernel has no NUMA support")
	}
	if scope, _ := os.ReadFile("/proc/sys/kernel/yama/ptrace_scope"); len(scope) > 0 && scope[0] != '0' {
		t.Skip("Yama restricts access between processes")
	}
	forEachRuntime(t, func(t *testing.T, e *testRuntime) {
		tools := t.TempDir()
		if out, err := exec.Command("gcc", "-static", "-o", filepath.Join(tools, "syscalls"), "testdata/syscalls.c").CombinedOutput(); err != nil {
			t.Skipf("cannot build a static program: %v: %s", err, out)
		}
		rank := func(id string) func(*Spec) {
			return func(s *Spec) {
				s.TaskID, s.Gang, s.Mounts = id, "seccomp.e1", []Mount{{Source: tools, Target: "/tools", ReadOnly: true}}
			}
		}
		d := newContainerDriver(t, e)
		first, second := newTaskDir(t, d), newTaskDir(t, d)
		h := startContainerTask(t, d, e, first, `echo $$ up; exec sleep 600`, rank("t-1.e1.r0"))
		defer func() { h.Kill(); waitForTaskExit(t, h) }()
		pid := strings.Fields(waitForLog(t, first, "up\n"))[0]
		end := waitForTaskExit(t, startContainerTask(t, d, e, second, "/tools/syscalls "+pid, rank("t-1.e1.r1")))
		if got, want := readTaskLog(t, second), "io_uring_setup add_key blocked\n"; end.State != Succeeded || got != want {
			t.Errorf("the rank ended with %+v and printed %q, want success and %q", end, got, want)
		}
	})
}

func TestOnlyBuiltinSeccompProfileIsReplaced(t *testing.T) {
	for option, want := range map[string]bool{
		"name=seccomp,profile=builtin":                 true,
		"name=seccomp,profile=default":                 true,
		"name=seccomp,profile=/etc/docker/strict.json": false,
		"name=seccomp,profile=unconfined":              false,
		"name=apparmor":                                false,
	} {
		k := &containerTask{info: &docker.Info{SecurityOptions: []string{option}}}
		var err error
		if k.client, err = docker.Dial(t.Context(), startFakeRuntime(t, http.NotFound)); err != nil {
			t.Fatal(err)
		}
		var h docker.HostConfig
		k.allowRankSyscalls(t.Context(), &h)
		k.client.Close()
		if got := len(h.SecurityOpt) > 0; got != want {
			t.Errorf("security option %s: seccomp profile replaced = %t, want %t", option, got, want)
		}
	}
}
