package exec

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/cgroup"
	"llmos/agent/exec/container"
)

// TestContainerRanksShareShmAndPIDNamespace checks that the containers of one attempt share
// /dev/shm and see each other's processes. Processes must still be attributed to the right task,
// and the shared resources must be cleaned up.
func TestContainerRanksShareShmAndPIDNamespace(t *testing.T) {
	forEachRuntime(t, checkRanksInContainersReachEachOther)
}

func checkRanksInContainersReachEachOther(t *testing.T, e *testRuntime) {
	d := newContainerDriver(t, e)
	first, second, other := newTaskDir(t, d), newTaskDir(t, d), newTaskDir(t, d)
	begin := func(dir, id, gang, script string) *Handle {
		return startContainerTask(t, d, e, dir, script, func(s *Spec) { s.TaskID, s.Gang, s.MemoryBytes = id, gang, 64<<20 })
	}
	a := begin(first, "t-1.e1.r0", "t-1.e1", `(sleep 600 &); cat /proc/sys/kernel/hostname; echo $$ > /dev/shm/new; until [ -s /dev/shm/seen ]; do sleep 0.05; done; cat /dev/shm/seen`)
	b := begin(second, "t-1.e1.r1", "t-1.e1", `until [ -s /dev/shm/new ]; do sleep 0.05; done; kill -0 $(cat /dev/shm/new) && echo neighbour
		(sleep 600 &); until [ -e /dev/shm/go ]; do sleep 0.05; done`)
	c := begin(other, "t-1.e2.r0", "t-1.e2", `ls /dev/shm; sleep 600`)
	idA, idB := waitForTaskStart(t, a), waitForTaskStart(t, b)
	waitForTaskStart(t, c)
	waitForLog(t, second, "neighbour")
	owners := LoadProcessOwners([]string{first, second, other})
	for pid, want := range map[int]string{idA.PID: first, idB.PID: second} {
		if got, ok := owners.TaskDir(pid); !ok || got != want {
			t.Errorf("TaskDir(%d) = %q, want %q", pid, got, want)
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	if k, err := e.client.Inspect(ctx, idA.Container); err != nil || k.GraphDriver.Data.UpperDir != container.OverlayUpperDir(idA.PID) {
		t.Errorf("the runtime reports the upper directory %q, but OverlayUpperDir() = %q (error %v); want them equal",
			k.GraphDriver.Data.UpperDir, container.OverlayUpperDir(idA.PID), err)
	}
	write := func(file string) {
		s := startExec(t, second, ExecRequest{Command: []string{"sh", "-c", "echo told > /dev/shm/" + file}})
		if code, err := s.Wait(); code != 0 || err != nil {
			t.Fatalf("ExecSession.Wait() = %d, %v; want exit code 0", code, err)
		}
	}
	members := cgroup.Open(cgroup.DetectHierarchies(), idA.Cgroup).PIDs()
	write("seen")
	host, err := os.Hostname() // NCCL identifies a host by its hostname.
	if end := waitForTaskExit(t, a); err != nil || end.State != Succeeded || readTaskLog(t, first) != host+"\ntold\n" {
		t.Errorf("the first rank ended with %+v and printed %q, want success with the hostname %s and \"told\" (error %v)",
			end, readTaskLog(t, first), host, err)
	}
	if len(members) < 2 {
		t.Errorf("the rank's cgroup has the processes %v, want at least the task and its background child", members)
	}
	for _, pid := range members {
		waitForProcessExit(t, pid)
	}
	d.removeStaleContainers() // This startup cleanup must keep what the second rank needs.
	last := startExec(t, second, ExecRequest{Command: []string{"sh", "-c", "echo told > /dev/shm/go"}})
	if _, err := last.Wait(); err != nil && !errors.Is(err, ErrNoTask) { // The exec command ends the task, and may be killed when the task exits.
		t.Error(err)
	}
	if end := waitForTaskExit(t, b); end.State != Succeeded {
		t.Errorf("the rank that outlived its peer ended with %+v, want success; output: %s", end, readTaskLog(t, second))
	}
	c.Stop()
	if end := waitForTaskExit(t, c); end.State != Stopped || strings.TrimSpace(readTaskLog(t, other)) != "" {
		t.Errorf("the task of another attempt ended with %+v and printed %q, want state Stopped and no output", end, readTaskLog(t, other))
	}
	for _, gang := range []string{"t-1.e1", "t-1.e2"} {
		if left, err := e.client.ListByLabel(ctx, container.GangLabel, "llmos-"+testNodeID+"-"+gang); err != nil || len(left) > 0 {
			t.Errorf("%d containers of gang %s remain (error %v), want 0", len(left), gang, err)
		}
	}
}

// TestRanksShareShmAfterOwnerContainerExits covers a runtime restart between creating and starting
// the ranks' containers. The container that owns the attempt's shared memory has then exited, or
// has been removed as unused. One rank must start that container again, and the other ranks must
// find it running.
func TestRanksShareShmAfterOwnerContainerExits(t *testing.T) {
	forEachRuntime(t, func(t *testing.T, e *testRuntime) {
		t.Run("ended", func(t *testing.T) {
			checkRanksSurviveNamespaceHolderLoss(t, e, func(ctx context.Context, holder string) error {
				_, err := e.client.Wait(ctx, holder)
				return err
			})
		})
		if e.client.Version().Kind == "docker" { // Podman does not remove a container that others depend on.
			t.Run("gone", func(t *testing.T) { checkRanksSurviveNamespaceHolderLoss(t, e, e.client.Remove) })
		}
	})
}

func checkRanksSurviveNamespaceHolderLoss(t *testing.T, e *testRuntime, lost func(ctx context.Context, holder string) error) {
	d := newContainerDriver(t, e)
	ranks := make([]*Handle, 4)
	for i := range ranks {
		ranks[i] = startContainerTask(t, d, e, newTaskDir(t, d), "ls /dev/shm", func(s *Spec) { s.TaskID, s.Gang, s.WaitForRelease = fmt.Sprintf("t-2.e1.r%d", i), "t-2.e1", true })
	}
	for _, h := range ranks {
		waitForStatus(t, h, "Ready set", func(s Status) bool { return s.Ready })
	}
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	holder := "llmos-" + testNodeID + "-t-2.e1"
	if err := errors.Join(e.client.Kill(ctx, holder, "SIGKILL"), lost(ctx, holder)); err != nil {
		t.Fatal(err)
	}
	for _, h := range ranks {
		h.Release()
	}
	for i, h := range ranks {
		if end := waitForTaskExit(t, h); end.State != Succeeded {
			t.Errorf("rank %d ended with %+v, want success", i, end)
		}
	}
}

// TestTaskGetsCPUAffinityAndMemlockLimit checks that both process tasks and container tasks run on
// their allocated CPUs and get the highest memlock limit that the agent can grant.
func TestTaskGetsCPUAffinityAndMemlockLimit(t *testing.T) {
	var all unix.CPUSet
	if err := unix.SchedGetaffinity(0, &all); err != nil {
		t.Fatal(err)
	}
	last := 0
	for cpu := range 1024 {
		if all.IsSet(cpu) {
			last = cpu
		}
	}
	script := `grep Cpus_allowed_list /proc/self/status; ulimit -H -l`
	container.RaiseMemlockLimit() // A shim raises the limit in the same way.
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_MEMLOCK, &limit); err != nil {
		t.Fatal(err)
	}
	longest := "unlimited"
	if limit.Max != unix.RLIM_INFINITY {
		longest = fmt.Sprint(limit.Max >> 10)
	}
	want := fmt.Sprintf("Cpus_allowed_list:\t%d\n%s\n", last, longest)
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	spec := shellSpec(dir, script)
	spec.CPUs = []int{last}
	if waitForTaskExit(t, mustStartTask(t, d, dir, spec)); readTaskLog(t, dir) != want {
		t.Errorf("the process task printed the CPU affinity and memlock limit %q, want %q", readTaskLog(t, dir), want)
	}
	forEachRuntime(t, func(t *testing.T, e *testRuntime) {
		d := newContainerDriver(t, e)
		dir := newTaskDir(t, d)
		waitForTaskExit(t, startContainerTask(t, d, e, dir, script, func(s *Spec) { s.CPUs, s.Devices = []int{last}, []string{"/dev/full"} }))
		if readTaskLog(t, dir) != want {
			t.Errorf("the container task printed the CPU affinity and memlock limit %q, want %q", readTaskLog(t, dir), want)
		}
	})
}
