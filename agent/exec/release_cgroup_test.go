package exec

import (
	"strings"
	"testing"

	"llmos/agent/exec/cgroup"
)

// A task that is waiting at its gang's start barrier must keep its cgroup across an agent restart,
// even though the cgroup is still empty.
func TestWaitingTaskKeepsCgroupOnAgentRestart(t *testing.T) {
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	spec := shellSpec(dir, "cat /proc/self/cgroup")
	spec.WaitForRelease = true
	h := mustStartTask(t, d, dir, spec)
	waitForStatus(t, h, "Ready set", func(s Status) bool { return s.Ready })
	if err := readTaskSpec(dir, &spec); err != nil {
		t.Fatal(err)
	}
	if cgroup.Open(d.hierarchies, spec.Cgroup).Dir == "" {
		t.Skip("this machine lets us make no group of the unified hierarchy")
	}
	next := NewDriver(DriverConfig{Self: d.cfg.Self, Args: d.cfg.Args, NodeID: d.cfg.NodeID, Log: d.cfg.Log})
	defer next.Close()
	next.RemoveStaleResources()
	h.Release()
	if e := waitForTaskExit(t, h); e.State != Succeeded {
		t.Fatalf("the released task ended with %+v, want success", e)
	}
	if out := readTaskLog(t, dir); !strings.Contains(out, "0::/"+spec.Cgroup+"\n") {
		t.Errorf("the task ran outside its cgroup %s; its cgroups are\n%s", spec.Cgroup, out)
	}
}

func readTaskSpec(dir string, spec *Spec) error {
	_, err := readJSON(dir, specFile, spec)
	return err
}
