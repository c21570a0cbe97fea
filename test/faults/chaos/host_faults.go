package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"llmos/agent/exec/cgroup"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
	"llmos/transport"
	"llmos/transport/datadir"
)

// Resource sizes and timeouts for the simulated agent hosts of an isolated run.
const (
	hostMemory       = 1 << 30  // value of the agent's --memory flag
	hogMemory        = 64 << 20 // memory limit of a task that deliberately exceeds the limit
	cloneTimeout     = 60 * time.Second
	nodeReadyTimeout = 10 * time.Second
)

// hostArgs returns the extra agent flags for an isolated run.
func hostArgs(isolated bool) func(int) []string {
	if !isolated {
		return nil
	}
	return func(int) []string { return []string{"--memory", strconv.Itoa(hostMemory)} }
}

// checkpointDir is the checkpoint directory, relative to an agent's data directory.
const checkpointDir = "checkpoints"

// canEnforceLimits reports whether cgroups can enforce task limits on this machine.
func canEnforceLimits() bool {
	return len(cgroup.DetectHierarchies().UnenforcedLimits(cgroup.RootName)) == 0
}

// fillDisk fills an agent's disk, either with an unrelated file or by running a task. In the first
// case it sometimes also kills the agent and restarts it on the full disk.
func (in *injector) fillDisk(p *rig.Process) (func() error, error) {
	if in.rng.IntN(3) == 0 {
		in.load.submit(context.Background(), in.nextRequestID(), in.load.hogSpec(p.Name, "disk", 0), "")
		return noopHeal, nil
	}
	file := filepath.Join(p.DataDir, "filler")
	free := func() error { return removeDurably(file) }
	if err := fillDiskWith(file); err != nil {
		return nil, errors.Join(err, free())
	}
	if in.rng.IntN(2) == 0 {
		p.Kill()
		if err := p.Start(); err != nil {
			return nil, errors.Join(err, free())
		}
	}
	return free, nil
}

// exhaustMemory submits a task that exceeds its memory limit, or a task without a limit that
// exceeds the memory available on the host.
func (in *injector) exhaustMemory(p *rig.Process) (func() error, error) {
	hog, ends := in.load.hogSpec(p.Name, "memory", hostMemory/4*5), "OOM killed: the task sets no memory limit"
	if in.rng.IntN(2) == 0 {
		hog, ends = in.load.hogSpec(p.Name, "memory", 2*hogMemory), "OOM killed: 64 MiB limit"
		hog.Roles[0].Resources.MemoryBytes = hogMemory
	}
	in.load.submit(context.Background(), in.nextRequestID(), hog, ends)
	return noopHeal, nil
}

func noopHeal() error { return nil }

// restartDuringTaskStart stops or kills an agent while it is preparing a task, and restarts the
// agent. A second agent may be paused meanwhile, so that a gang that spans both is ready on one
// node and waits for the other.
func (in *injector) restartDuringTaskStart(p *rig.Process) (func() error, error) {
	other := in.randomAgent()
	if other != p {
		if err := other.Signal(syscall.SIGSTOP); err != nil {
			return nil, err
		}
	}
	resumeAgent := func() error {
		if other == p {
			return nil
		}
		return other.Signal(syscall.SIGCONT)
	}
	in.load.submit(context.Background(), in.nextRequestID(), in.load.gangSpec(), "")
	tasks := filepath.Join(p.DataDir, "tasks")
	if !rig.AwaitChange(tasks, maxLongFaultDuration, func() bool { return hasStartingTask(tasks) }) {
		return nil, errors.Join(errors.New("no task started before the timeout, want a starting task to interrupt"), resumeAgent())
	}
	if in.rng.IntN(2) == 0 {
		p.Kill()
	} else {
		p.Stop(maxFaultDuration)
	}
	if err := p.Start(); err != nil {
		return nil, errors.Join(err, resumeAgent())
	}
	return resumeAgent, nil
}

// hasStartingTask reports whether the tasks directory contains a task that has neither started nor
// exited.
func hasStartingTask(tasks string) bool {
	entries, err := os.ReadDir(tasks)
	if err != nil {
		return false
	}
	for _, e := range entries {
		_, began := os.Stat(filepath.Join(tasks, e.Name(), "identity.json"))
		_, ended := os.Stat(filepath.Join(tasks, e.Name(), "exit.json"))
		if errors.Is(began, fs.ErrNotExist) && errors.Is(ended, fs.ErrNotExist) {
			return true
		}
	}
	return false
}

// cloneHostScript runs a program as if on another host. The program gets its own hostname and boot
// ID, no cgroup mounts, and a copy of the data directory mounted over the original. The arguments
// are:
//
//   - $1: a scratch directory for the ID files
//   - $2: the copy of the data directory
//   - $3: the original data directory
//   - $4: a new machine ID, or empty to keep the current ID
const cloneHostScript = `set -e
hostname copied
cat /proc/sys/kernel/random/uuid >$1/boot; mount --bind $1/boot /proc/sys/kernel/random/boot_id
if [ -n "$4" ]; then echo $4 >$1/machine; mount --bind $1/machine /etc/machine-id; fi
awk '$3 ~ /^cgroup/ {print $2}' /proc/mounts | while read group; do umount -l $group; done
mount --bind $2 $3
shift 4
exec "$@"`

// cloneHost starts an agent on another host from a copy of p's data directory, as happens when
// hosts boot from the same disk image. The clone must exit with an error that explains the cause,
// and the original agent must keep running.
func (in *injector) cloneHost(p *rig.Process) (func() error, error) {
	if err := in.waitNodeReady(p.Name); err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp(in.cluster.Dir, "copied-")
	if err != nil {
		return nil, err
	}
	// Ignore errors from cp: the running agent deletes files during the copy.
	output, _ := exec.Command("cp", "-a", p.DataDir, filepath.Join(dir, "data")).CombinedOutput()
	if _, err := os.Stat(filepath.Join(dir, "data", "identity.json")); err != nil {
		return nil, errors.Join(fmt.Errorf("copying data directory %s produced no identity.json: %s", p.DataDir, output), os.RemoveAll(dir))
	}
	machine := ""
	if in.rng.IntN(2) == 0 {
		machine = "0123456789abcdef0123456789abcdef"
	}
	under := append(in.net.sparePrefix(), "unshare", "--fork", "--pid", "--mount", "--uts", "--mount-proc", "--kill-child", "sh", "-c", cloneHostScript, "sh",
		dir, filepath.Join(dir, "data"), p.DataDir, machine)
	twin := p.CloneOnHost("copied", spareIP+":7300", under)
	if err := twin.Start(); err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}
	return func() error {
		defer os.RemoveAll(dir)
		code, ended := waitForCloneExit(twin, func() bool { return caRotated(filepath.Join(dir, "data"), p.DataDir) })
		twin.Kill()
		words := twin.LogTail()
		namesHost := strings.Contains(words, "host copied") || strings.Contains(words, "this host is copied")
		if !logShowsRejection(words) && (!ended || code == 0 || !namesHost) {
			in.addViolation("a clone of agent %s on another host was not rejected (exited: %t, code %d), want a rejection message; log: %s", p.Name, ended, code, words)
		}
		return nil
	}, nil
}

// waitForCloneExit waits for a cloned agent to exit. If the cluster rotated its CA after the copy,
// no server accepts the clone, so the clone cannot learn that it is a duplicate. In that case the
// wait ends when the clone logs that it was rejected.
func waitForCloneExit(twin *rig.Process, replaced func() bool) (code int, ended bool) {
	for waited := time.Duration(0); waited < cloneTimeout; waited += time.Second {
		if code, ended = twin.WaitExit(time.Second); ended || replaced() && logShowsRejection(twin.LogTail()) {
			break
		}
	}
	return code, ended
}

func logShowsRejection(words string) bool {
	return strings.Contains(words, "llmos token create --role agent")
}

// caRotated reports whether the copied and original data directories trust different CAs.
func caRotated(copied, first string) bool {
	old, err := os.ReadFile(filepath.Join(copied, datadir.TLSDir, transport.CAFile))
	now, failed := os.ReadFile(filepath.Join(first, datadir.TLSDir, transport.CAFile))
	return err == nil && failed == nil && !bytes.Equal(old, now)
}

// waitNodeReady waits until the named node is ready. This ensures that the servers treat the clone,
// which connects second, as the duplicate.
func (in *injector) waitNodeReady(name string) error {
	ctx, cancel := context.WithTimeout(context.Background(), nodeReadyTimeout)
	defer cancel()
	return wait.Poll(ctx, func() error {
		nodes, err := in.load.client.ListNodes(ctx, &pb.ListNodesRequest{})
		for _, n := range nodes.GetNodes() {
			if err == nil && n.Node.Name == name && n.Node.State == pb.NodeState_NODE_STATE_READY {
				return nil
			}
		}
		return errors.Join(fmt.Errorf("ListNodes() does not report node %s as ready", name), err)
	})
}
