package cgroup

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

// TestProtectHostBlocksTasksUntilUndone covers the time before a container has a cgroup.
func TestProtectHostBlocksTasksUntilUndone(t *testing.T) {
	if addr := os.Getenv("LLMOS_TEST_DIAL"); addr != "" {
		if _, err := net.DialTimeout("tcp", addr, time.Second); err != nil {
			t.Fatal(err)
		}
		return
	}
	dir := createUnifiedCgroup(t)
	h, allTasks := DetectHierarchies(), filepath.Base(dir)
	if !h.CanIsolateQueues(allTasks) {
		t.Skip("this host cannot filter the connections to tasks")
	}
	group, err := os.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer group.Close()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	connects := func(isTask bool) bool {
		dial := exec.Command(os.Args[0], "-test.run", "^"+t.Name()+"$")
		dial.Env = append(os.Environ(), "LLMOS_TEST_DIAL="+l.Addr().String())
		dial.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: isTask, CgroupFD: int(group.Fd())}
		return dial.Run() == nil
	}

	filter, err := h.NewPortFilter(allTasks+"/node/task", PortRules{Attempt: 1 << 63, Ports: []int{l.Addr().(*net.TCPAddr).Port}})
	if err != nil {
		t.Fatal(err)
	}
	defer filter.Close()
	if err := filter.ProtectHost(); err != nil {
		t.Fatal(err)
	}
	if connects(true) {
		t.Error("a task connected to a protected port")
	}
	if !connects(false) {
		t.Error("a process outside all tasks cannot connect to a protected port")
	}
	filter.UnprotectHost()
	if !connects(true) {
		t.Error("a task cannot connect after UnprotectHost")
	}
}
