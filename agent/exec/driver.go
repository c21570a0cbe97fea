package exec

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	osexec "os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/cgroup"
	"llmos/agent/exec/container"
	"llmos/agent/exec/docker"
	"llmos/agent/exec/processsetup"
	"llmos/agent/exec/procfs"
	"llmos/agent/exec/sandbox"
	"llmos/proto/util/ctxtime"
)

// orphanKillTimeout limits each attempt to kill the processes left by a dead shim.
const orphanKillTimeout = 10 * time.Second

// maxErrLogBytes is the size above which NewDriver truncates the shims' error log.
const maxErrLogBytes = 1 << 20

// DriverConfig configures a Driver.
type DriverConfig struct {
	Self          string   // path of a binary that can run ShimMain
	Args          []string // arguments before the shim's flags, such as "shim"
	ShimBinary    string   // optional path of the small shim binary, preferred over Self
	Env           []string // environment of shims; not inherited by tasks
	NodeID        string   // names the node's cgroup; empty disables cgroups
	ErrLog        string   // file that receives the shims' stderr; empty discards stderr
	WarmShims     int      // number of idle shims to keep; with 0, each start waits for a new shim
	RuntimeSocket string   // container runtime socket; empty searches the default locations
	ImageStoreDir string   // directory that tracks pulled images; empty disables image eviction
	Log           *slog.Logger
}

// Driver starts tasks in shims and adopts running tasks after an agent restart. It is safe for
// concurrent use.
type Driver struct {
	cfg         DriverConfig
	hierarchies cgroup.Hierarchies
	baseCgroup  string // ancestor of all task cgroups
	lastSlot    atomic.Uint64
	errLog      *os.File // nil if there is no error log
	runID       string   // distinguishes this driver's cgroup names from an earlier driver's

	usesPIDNamespaces bool       // sandboxed attempts get PID namespaces
	namespaceMu       sync.Mutex // held while a shim joins an attempt's PID namespace

	pool         *shimPool // shims in the agent's PID namespace
	ownerPool    *shimPool // shims that are PID 1 of their own namespace
	domains      attemptDomains
	startLimiter startLimiter
	wg           sync.WaitGroup
}

// NewDriver creates a Driver and starts the warm shims.
func NewDriver(cfg DriverConfig) *Driver {
	cfg.Env = append(docker.AuthEnv(), cfg.Env...) // the agent user's registry credentials, for image pulls
	d := &Driver{cfg: cfg, hierarchies: cgroup.DetectHierarchies(), startLimiter: newStartLimiter(), runID: strconv.FormatInt(time.Now().UnixNano(), 36)}
	d.baseCgroup = d.hierarchies.SetUpBaseGroup()
	if cfg.ErrLog != "" {
		f, err := os.OpenFile(cfg.ErrLog, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
		if err == nil {
			if info, serr := f.Stat(); serr == nil && info.Size() > maxErrLogBytes {
				err = f.Truncate(0)
			}
			d.errLog = f
		}
		if err != nil {
			cfg.Log.Warn("failed to open the log file for task shims", "error", err)
		}
	}
	d.usesPIDNamespaces = !sandbox.LandlockScopesSupported() && d.probePIDNamespaces()
	d.pool = newShimPool(cfg.WarmShims, func() (*shimConn, error) { return d.spawnShim("", startChildShim) }, cfg.Log)
	d.ownerPool = newShimPool(cfg.WarmShims, func() (*shimConn, error) { return d.spawnShim(roleOwner, startInNewNamespace) }, cfg.Log)
	d.pool.Fill() // ownerPool is filled once a task needs it
	return d
}

// poolFor returns the pool whose shims can run the task.
func (d *Driver) poolFor(spec Spec) *shimPool {
	if spec.InPIDNamespace {
		return d.ownerPool
	}
	return d.pool
}

// Close disconnects the warm shims, which then exit. Running tasks are not affected, and Handles
// remain valid.
func (d *Driver) Close() {
	d.pool.Close()
	d.ownerPool.Close()
	d.domains.close()
	d.wg.Wait()
	if d.errLog != nil {
		d.errLog.Close()
	}
}

// spawnShim calls start to start a shim in a new session. The shim's stdin is one end of a socket
// pair. Apart from the error log, the command inherits no other file.
func (d *Driver) spawnShim(namespaceRole string, start func(*osexec.Cmd) error) (*shimConn, error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("cannot start the task's shim process: %w", err)
	}
	ours, childEnds := os.NewFile(uintptr(fds[0]), "shim"), os.NewFile(uintptr(fds[1]), "agent")
	defer childEnds.Close()
	conn, err := net.FileConn(ours)
	ours.Close()
	if err != nil {
		return nil, fmt.Errorf("cannot start the task's shim process: %w", err)
	}
	slot := ""
	if d.cfg.NodeID != "" {
		slot = cgroup.FirstGroupName(fmt.Sprintf("%s/%s/%s-%d", d.baseCgroup, d.cfg.NodeID, d.runID, d.lastSlot.Add(1)))
	}
	err = d.withShimBinary(func(path string) error {
		cmd := d.shimCommand(path, slot, namespaceRole)
		cmd.Stdin = childEnds
		return start(cmd)
	})
	if err != nil {
		conn.Close()
		return nil, fmt.Errorf("cannot start the task's shim process: %w", err)
	}
	return &shimConn{conn: conn.(*net.UnixConn), cgroup: slot}, nil
}

// withShimBinary calls start with the path of the small shim binary. If that fails, for example
// because the binary was deleted, it calls start with the path of the full binary.
func (d *Driver) withShimBinary(start func(path string) error) error {
	err := start(cmp.Or(d.cfg.ShimBinary, d.cfg.Self))
	if err != nil && d.cfg.ShimBinary != "" {
		err = start(d.cfg.Self)
	}
	return err
}

// startChildShim starts a shim as a child of the calling thread.
func startChildShim(cmd *osexec.Cmd) error {
	err := cgroup.WithRelaxedTimerSlack(cmd.Start)
	if err == nil {
		go reapChild(cmd) // may outlive the driver, as the task does
	}
	return err
}

// reapChild waits for a child to exit, which may take weeks, and reaps the child. Calling only
// cmd.Wait would block an OS thread per child. On kernels before 5.10, a thread is blocked
// regardless.
func reapChild(cmd *osexec.Cmd) {
	procfs.WaitForExit(cmd.Process.Pid)
	_ = cmd.Wait()
}

// shimCommand returns the command that starts a shim from the binary at path.
func (d *Driver) shimCommand(path, slot, namespaceRole string) *osexec.Cmd {
	args := append(slices.Clone(d.cfg.Args), cgroup.ShimGroupFlag+slot)
	if namespaceRole != "" {
		args = append(args, "-"+namespaceFlag+"="+namespaceRole)
	}
	cmd := osexec.Command(path, args...)
	cmd.Env = append([]string{"PATH=" + os.Getenv("PATH"), cgroup.SingleProcEnv}, d.cfg.Env...)
	cmd.Dir = "/"
	if d.errLog != nil {
		cmd.Stderr = d.errLog
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return cmd
}

// StartTask waits for a free start slot and hands the task to a shim. The returned Handle reports
// the task's status. The directory dir must exist and must belong only to this task. An error means
// that no shim has received the task.
func (d *Driver) StartTask(dir string, spec Spec) (*Handle, error) {
	defer func() { d.poolFor(spec).Fill() }()
	if spec.Imported == nil {
		spec.Account = processsetup.ResolveAccount(spec.User, spec.NodeName)
	}
	release := d.startLimiter.Acquire()
	w, err := d.assignToShim(dir, &spec)
	if err != nil {
		release()
		return nil, err
	}
	return d.newHandle(dir, w, release), nil
}

// assignToShim writes the spec and sends the task directory to a shim.
func (d *Driver) assignToShim(dir string, spec *Spec) (*shimConn, error) {
	for {
		w, err := d.shimForTask(dir, spec)
		if err != nil {
			return nil, err
		}
		spec.Cgroup, spec.ImageStoreDir = w.cgroup, d.cfg.ImageStoreDir
		if err := writeJSON(dir, specFile, spec, syncNone); err != nil {
			w.conn.Close()
			return nil, err
		}
		if _, err := w.conn.Write([]byte(dir + "\n")); err != nil {
			w.conn.Close()
			if !spec.isBoundToAttempt() && (errors.Is(err, unix.EPIPE) || errors.Is(err, unix.ECONNRESET)) {
				continue // the idle shim died before reading the task
			}
			return nil, fmt.Errorf("cannot send the task to its shim process: %w", err)
		}
		return w, nil
	}
}

// AdoptTask reconnects to the task in dir after an agent restart. If the task has exited, the
// Handle reports the exit.
//
// ErrNotStarted means that the task never ran and never will. ErrShimDied means that the shim died
// and the task's remaining processes have been killed. Any other error means that the state is
// unknown or a process could not be killed, and the caller should retry.
func (d *Driver) AdoptTask(ctx context.Context, dir string) (*Handle, error) {
	for {
		conn, err := d.connectShim(ctx, dir)
		if err == nil && conn == nil {
			exit, err := ReadExit(dir)
			if err != nil {
				return nil, err
			}
			return newExitedHandle(dir, excuseHostShutdown(dir, *exit)), nil
		}
		if err == nil {
			return d.newHandle(dir, &shimConn{conn: conn}, func() {}), nil
		}
		if !errors.Is(err, errShimExiting) {
			return nil, err
		}
		if err := ctxtime.Sleep(ctx, shimPollInterval); err != nil {
			return nil, err
		}
	}
}

// IsUnclaimed reports whether no shim has claimed, or will claim, the task in dir. If so, only the
// task's directories exist. If a live shim has received the task, IsUnclaimed waits until that shim
// claims the task or exits.
//
// The result is valid only during the boot in which the task was journaled, because a claim may not
// survive a power loss.
func (d *Driver) IsUnclaimed(ctx context.Context, dir string) bool {
	for ctx.Err() == nil {
		var spec Spec
		received, err := readJSON(dir, specFile, &spec)
		comes := received && cgroup.HasLiveShim(spec.Cgroup) // check the shim first, so that a claim made just before the shim exits is not missed
		if _, claimErr := os.Lstat(filepath.Join(dir, claimFile)); err != nil || !errors.Is(claimErr, os.ErrNotExist) || HasExited(dir) {
			return false
		}
		if !comes {
			return true
		}
		_ = ctxtime.Sleep(ctx, shimPollInterval)
	}
	return false
}

// shimPollInterval is the polling interval for a live shim that does not accept connections, such
// as a shim that is about to exit.
const shimPollInterval = 5 * time.Millisecond

// reconnectDelay is the retry delay after an error unrelated to the shim.
const reconnectDelay = 200 * time.Millisecond

// errShimExiting means that the shim is alive but has closed the control socket.
var errShimExiting = errors.New("the shim process is exiting")

// connectShim makes one attempt to connect to the shim of the task in dir. It returns nil, nil if
// the exit record exists. If the task is unclaimed, connectShim places a void claim and returns
// ErrNotStarted. If the shim has died, connectShim cleans up and returns ErrShimDied.
func (d *Driver) connectShim(ctx context.Context, dir string) (*net.UnixConn, error) {
	if exit, err := ReadExit(dir); err != nil || exit != nil {
		return nil, err
	}
	held, won, err := tryClaim(dir, shimClaim{Canceled: true, BootID: procfs.BootID(), PID: os.Getpid()})
	if err != nil {
		return nil, err
	}
	if won {
		held.Close()
		return nil, ErrNotStarted
	}
	var c shimClaim
	if _, err := readJSON(dir, claimFile, &c); err != nil && !isCorruptJSON(err) {
		return nil, err
	}
	if c.Canceled {
		return nil, ErrNotStarted
	}
	alive, err := isClaimLocked(dir)
	if err != nil {
		return nil, err
	}
	if alive && c.BootID == procfs.BootID() {
		conn, err := dialUnixInDir(dir, "unix", controlSocketFile)
		if err != nil {
			return nil, errShimExiting
		}
		return conn, nil
	}
	// Check again: the shim may have written the exit record just before unlocking the claim.
	if exit, err := ReadExit(dir); err != nil || exit != nil {
		return nil, err
	}
	if err := d.cleanUpDeadShim(dir, 0); err != nil {
		return nil, err
	}
	return nil, ErrShimDied
}

// KillProcesses sends SIGKILL to the processes of the running task in dir, without the help of the
// shim. It does not wait for the processes to exit.
func (d *Driver) KillProcesses(dir string) {
	var id TaskIdentity
	if found, err := readJSON(dir, identityFile, &id); err == nil && found && id.BootID == procfs.BootID() && !HasExited(dir) {
		killOrphanProcesses(dir, &id, cgroup.Open(d.hierarchies, id.Cgroup), 0, time.Time{})
	}
}

// cleanUpDeadShim removes the processes, container, cgroup and secrets left by a dead shim. It does
// not wait for the process killedShim, which may be 0.
func (d *Driver) cleanUpDeadShim(dir string, killedShim int) error {
	var spec Spec
	if _, err := readJSON(dir, specFile, &spec); err != nil && !isCorruptJSON(err) {
		return err
	}
	var id *TaskIdentity
	if found, err := readJSON(dir, identityFile, &id); err != nil || !found {
		id = nil
	}
	if spec.UsesContainerRuntime() {
		d.removeOrphanContainer(dir, spec)
		if err := unpinMounts(dir); err != nil {
			d.cfg.Log.Warn("failed to remove the mounts of a task whose shim has died", "task", spec.TaskID, "error", err)
		}
	}
	defer spec.Secrets.Remove()
	g := cgroup.Open(d.hierarchies, spec.Cgroup)
	if !killOrphanProcesses(dir, id, g, killedShim, time.Now().Add(orphanKillTimeout)) {
		return fmt.Errorf("processes of task %s could not be killed within %s", spec.TaskID, orphanKillTimeout)
	}
	g.Remove()
	return nil
}

// removeOrphanContainer removes the container of a dead shim. Errors are only logged. If the
// runtime is unreachable, either the runtime has already stopped the container, or
// killOrphanProcesses finds the processes by their environment. RemoveStaleResources deletes the
// container later.
func (d *Driver) removeOrphanContainer(dir string, spec Spec) {
	err := withRuntimeClient(spec.RuntimeSocket, func(ctx context.Context, e *docker.Client) error {
		return removeTaskContainer(ctx, e, dir, spec)
	})
	if err != nil {
		d.cfg.Log.Warn("failed to remove the container of a task whose shim has died", "task", spec.TaskID, "error", err)
	}
}

// removeStaleContainers removes this node's containers whose shims have exited.
func (d *Driver) removeStaleContainers() {
	err := withRuntimeClient(d.cfg.RuntimeSocket, func(ctx context.Context, e *docker.Client) error {
		var shared []string
		n, err := removeContainersByLabel(ctx, e, nodeLabel, d.cfg.NodeID, func(c docker.Container) bool {
			if gang := container.PauseContainerGang(c.Labels); gang != "" {
				shared = append(shared, gang)
				return true
			}
			held, err := isClaimLocked(c.Labels[taskDirLabel])
			return held || err != nil && !errors.Is(err, os.ErrNotExist)
		})
		if n > 0 {
			d.cfg.Log.Info("removed orphaned task containers", "count", n)
		}
		for _, gang := range shared {
			err = errors.Join(err, container.RemoveUnusedPauseContainer(ctx, e, gang))
		}
		return err
	})
	if err != nil {
		d.cfg.Log.Warn("failed to list orphaned task containers", "error", err)
	}
}

// PruneImages removes unused images that llmos pulled, if the container runtime is low on disk
// space.
func (d *Driver) PruneImages() {
	store := container.ImageStore{Dir: d.cfg.ImageStoreDir}
	if store.IsEmpty() {
		return
	}
	if err := withRuntimeClient(d.cfg.RuntimeSocket, func(ctx context.Context, e *docker.Client) error { return store.NewPruner(ctx, e).PruneIfLow(ctx) }); err != nil {
		d.cfg.Log.Debug("failed to remove unused images", "error", err)
	}
}

// withRuntimeClient calls f with a client for the node's container runtime. It returns nil without
// calling f if the node has no runtime.
func withRuntimeClient(name string, f func(context.Context, *docker.Client) error) error {
	socket := docker.FindSocket(name)
	if socket == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), runtimeCallTimeout)
	defer cancel()
	e, err := docker.Dial(ctx, socket)
	if err != nil {
		return err
	}
	defer e.Close()
	return f(ctx, e)
}

// RemoveStaleResources deletes the empty cgroups left by killed shims of earlier drivers, and
// removes the containers of those shims in the background. A cgroup that has processes or a live
// shim is kept.
func (d *Driver) RemoveStaleResources() {
	if d.cfg.NodeID == "" {
		return
	}
	d.wg.Go(d.removeStaleContainers)
	for _, base := range slices.Compact([]string{d.baseCgroup, cgroup.RootName}) { // an earlier agent may have run without a delegated cgroup
		d.hierarchies.RemoveStaleGroups(base, d.cfg.NodeID, func(slot string) bool { return strings.HasPrefix(slot, d.runID+"-") })
	}
}
