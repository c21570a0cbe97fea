package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"llmos/proto/util/ctxtime"
	"llmos/test/harness/rig"
)

// disruption is an event that must not stop a gang. Its inject function returns when the event is
// over.
type disruption struct {
	name   string
	inject func(s *testbed, ctx context.Context, duration time.Duration) error
}

var disruptions = []disruption{
	{"hosts cut from the servers", func(s *testbed, ctx context.Context, d time.Duration) error {
		return s.partitionFor(ctx, d, s.randomAgents(), s.Servers)
	}},
	{"agents paused", func(s *testbed, ctx context.Context, d time.Duration) error {
		return pauseFor(ctx, d, s.randomAgents())
	}},
	{"all servers lost", func(s *testbed, ctx context.Context, d time.Duration) error { return killFor(ctx, d, s.Servers) }},
	{"a debugger holds a rank", (*testbed).attachDebugger},
	{"a long evaluation", (*testbed).runEvaluation},
	{"slow disks", (*testbed).stallDisks},
	{"all cut from the servers", func(s *testbed, ctx context.Context, d time.Duration) error {
		return s.partitionFor(ctx, d, s.Agents, s.Servers)
	}},
	{"servers lost, agents paused", func(s *testbed, ctx context.Context, d time.Duration) error {
		paused := make(chan error)
		go func() { paused <- pauseFor(ctx, d, s.Agents) }()
		return errors.Join(killFor(ctx, d/2, s.Servers), <-paused)
	}},
	{"the leader paused", func(s *testbed, ctx context.Context, d time.Duration) error {
		leader, err := s.Leader(ctx)
		if err != nil {
			return err
		}
		return pauseFor(ctx, d, []*rig.Process{leader})
	}},
}

// randomAgents returns a random subset of the agents that is neither empty nor complete.
func (ts *testbed) randomAgents() (some []*rig.Process) {
	for _, i := range ts.rng.Perm(agents)[:1+ts.rng.IntN(agents-1)] {
		some = append(some, ts.Agents[i])
	}
	return some
}

// partition drops packets between two groups of processes in both directions.
func (ts *testbed) partition(these, those []*rig.Process) error {
	var pairs [][2]string
	for _, a := range these {
		for _, b := range those {
			pairs = append(pairs, [2]string{a.Name, b.Name}, [2]string{b.Name, a.Name})
		}
	}
	return ts.net.Cut(pairs...)
}

func (ts *testbed) partitionFor(ctx context.Context, d time.Duration, these, those []*rig.Process) error {
	return errors.Join(ts.partition(these, those), ctxtime.Sleep(ctx, d), ts.net.Heal())
}

func pauseFor(ctx context.Context, d time.Duration, all []*rig.Process) (err error) {
	for _, p := range all {
		err = errors.Join(err, p.Signal(syscall.SIGSTOP))
	}
	err = errors.Join(err, ctxtime.Sleep(ctx, d))
	for _, p := range all {
		err = errors.Join(err, p.Signal(syscall.SIGCONT))
	}
	return err
}

func killFor(ctx context.Context, d time.Duration, all []*rig.Process) error {
	for _, p := range all {
		p.Kill()
	}
	err := ctxtime.Sleep(ctx, d)
	for _, p := range all {
		err = errors.Join(err, p.Start())
	}
	return err
}

func (ts *testbed) runEvaluation(ctx context.Context, d time.Duration) error {
	err := errors.Join(ts.signalGangs(evaluateFile), ctxtime.Sleep(ctx, d))
	for _, g := range ts.gangs {
		err = errors.Join(err, os.Remove(filepath.Join(g.dir, evaluateFile)))
	}
	return err
}

// attachDebugger stops all threads of one rank per gang with ptrace, as gdb does.
func (ts *testbed) attachDebugger(ctx context.Context, d time.Duration) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // this thread is the tracer; it exits with the goroutine, which releases the tracees
		var err error
		for _, g := range ts.gangs {
			t := g.tasks[ts.rng.IntN(len(g.tasks))]
			pid, found := ts.agentOfTask(t).TaskPID(t.Id)
			threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*", pid))
			for _, thread := range threads {
				var tid int
				_, _ = fmt.Sscan(filepath.Base(thread), &tid)
				err = errors.Join(err, unix.PtraceSeize(tid), unix.PtraceInterrupt(tid))
			}
			err = errors.Join(err, found)
		}
		done <- errors.Join(err, ctxtime.Sleep(ctx, d))
	}()
	return <-done
}

// Pin the main goroutine to the main thread. The main thread never exits, so it must not become the
// tracer in attachDebugger.
func init() { runtime.LockOSThread() }

// mountDisk mounts a separate file system on a process's data directory.
func (ts *testbed) mountDisk(parent, process string) error {
	dir := filepath.Join(parent, process)
	script := `mkdir "$0" && truncate -s 8G "$0.img" && mkfs.ext4 -q -J size=4 -E lazy_itable_init=1 -N 8192 "$0.img" && mount -o loop,noinit_itable "$0.img" "$0" && rmdir "$0/lost+found" && chmod 711 "$0"`
	if out, err := exec.Command("sh", "-c", script, dir).CombinedOutput(); err != nil {
		return fmt.Errorf("create a disk for %s: %w: %s", process, err, out)
	}
	ts.disks = append(ts.disks, dir)
	return nil
}

func (ts *testbed) unmountDisks() {
	for _, dir := range ts.disks {
		_ = unix.Unmount(dir, unix.MNT_DETACH) // on failure, the mount disappears with the namespace
	}
}

// stallDisks blocks all writes to the disks of one agent and one server for d. A separate process
// freezes each file system, so the file system is thawed even if this process dies. That process
// accepts only a mount point, because any other path would freeze the machine's own disk.
func (ts *testbed) stallDisks(_ context.Context, d time.Duration) (err error) {
	var stalls []*exec.Cmd
	for _, dir := range ts.disks {
		cmd := exec.Command("sh", "-c", `mountpoint -q "$0" && fsfreeze -f "$0" && { sleep "$1"; fsfreeze -u "$0"; }`, dir, fmt.Sprint(int(d.Seconds())))
		cmd.Stderr, cmd.SysProcAttr = os.Stderr, &syscall.SysProcAttr{Setsid: true}
		if err = cmd.Start(); err != nil {
			break
		}
		stalls = append(stalls, cmd)
	}
	for _, cmd := range stalls {
		err = errors.Join(err, cmd.Wait())
	}
	return err
}
