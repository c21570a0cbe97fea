package exec

import (
	"fmt"
	"os"
	osexec "os/exec"
	"os/signal"
	"path/filepath"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/procfs"
	"llmos/agent/exec/sandbox"
	"llmos/proto/util/oomscore"
)

// This file gives attempts their own PID namespaces, on kernels whose Landlock cannot confine
// signals. See "PID namespaces" in DESIGN.md.

// Values of the shim's -pid-namespace flag.
const (
	namespaceFlag = "pid-namespace"

	roleOwner  = "owner"  // the shim is PID 1 of its own namespace
	roleMember = "member" // the shim shares an attempt's namespace, and holds the namespace's lock
	roleInit   = "init"   // the process is PID 1 of an attempt's namespace, and runs no task
	roleProbe  = "probe"  // the process only tests whether a shim could be PID 1
)

// namespaceLockFile is the file in an attempt directory that names the init process of the attempt's
// PID namespace. The members hold shared locks on the file. The init process waits for an exclusive
// lock, empties the file and exits.
const namespaceLockFile = "pid-namespace"

// namespaceLockFD is the descriptor under which a member or an init process inherits the file.
const namespaceLockFD = 3

// startInNewNamespace starts a shim as PID 1 of a new PID namespace.
func startInNewNamespace(cmd *osexec.Cmd) error {
	cmd.SysProcAttr.Cloneflags |= unix.CLONE_NEWPID
	return startChildShim(cmd)
}

// probePIDNamespaces reports whether shims can run in PID namespaces on this host.
func (d *Driver) probePIDNamespaces() bool {
	if os.Geteuid() != 0 || !procfs.ReportsNamespacePIDs() {
		return false
	}
	return d.withShimBinary(func(path string) error {
		cmd := d.shimCommand(path, "", roleProbe)
		cmd.SysProcAttr.Cloneflags, cmd.Stderr = unix.CLONE_NEWPID, nil
		return cmd.Run()
	}) == nil
}

// startInAttemptNamespace starts a shim in the PID namespace of the attempt with the given
// directory, and creates the namespace if it has no member. The Driver keeps no state, so a
// restarted agent finds the namespace in the same way.
func (d *Driver) startInAttemptNamespace(attemptDir string, cmd *osexec.Cmd) error {
	d.namespaceMu.Lock()
	defer d.namespaceMu.Unlock()
	lock, err := os.OpenFile(filepath.Join(attemptDir, namespaceLockFile), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := flockUninterrupted(int(lock.Fd()), unix.LOCK_SH); err != nil {
		return err
	}
	namespace, err := openRecordedNamespace(lock.Name())
	if err != nil {
		if err := d.startNamespaceInit(lock.Name()); err != nil {
			return fmt.Errorf("create the attempt's PID namespace: %w", err)
		}
		if namespace, err = openRecordedNamespace(lock.Name()); err != nil {
			return fmt.Errorf("open the attempt's PID namespace: %w", err)
		}
	}
	defer namespace.Close()
	cmd.ExtraFiles = []*os.File{lock}
	return sandbox.InPIDNamespaceOf(namespace, func() error { return startChildShim(cmd) })
}

// openRecordedNamespace opens the PID namespace of the init process that the file at lockPath names.
func openRecordedNamespace(lockPath string) (*os.File, error) {
	record, err := os.ReadFile(lockPath)
	if err != nil {
		return nil, err
	}
	var id TaskIdentity
	if _, err := fmt.Sscan(string(record), &id.PID, &id.StartTicks, &id.BootID); err != nil {
		return nil, err
	}
	namespace, err := os.Open(procfs.Dir(id.PID) + "/ns/pid")
	if err != nil {
		return nil, err
	}
	if id.BootID != procfs.BootID() || !isProcessAlive(&id) { // checked last, because the PID could have been reused
		namespace.Close()
		return nil, os.ErrProcessDone
	}
	return namespace, nil
}

// startNamespaceInit starts the init process of a new PID namespace and records the process in the
// file at lockPath. The caller must hold a shared lock on the file.
func (d *Driver) startNamespaceInit(lockPath string) error {
	lock, err := os.OpenFile(lockPath, os.O_RDWR|os.O_TRUNC, 0) // opened again, so that the caller's lock is not shared
	if err != nil {
		return err
	}
	defer lock.Close()
	return d.withShimBinary(func(path string) error {
		cmd := d.shimCommand(path, "", roleInit)
		cmd.ExtraFiles = []*os.File{lock}
		if err := startInNewNamespace(cmd); err != nil {
			return err
		}
		stat, err := procfs.ReadStat(cmd.Process.Pid)
		if err == nil {
			_, err = lock.WriteAt(fmt.Appendln(nil, cmd.Process.Pid, stat.StartTicks, procfs.BootID()), 0)
		}
		return err
	})
}

// takeNamespaceRole prepares a new shim process for its role. If done is true, the process has no
// task to run and must exit with code.
func takeNamespaceRole(role string) (code int, done bool) {
	switch role {
	case "":
		return 0, false
	case roleInit:
		return runNamespaceInit(), true
	case roleMember:
		unix.CloseOnExec(namespaceLockFD)
	}
	if err := sandbox.AdoptPIDNamespace(); err != nil {
		fmt.Fprintln(os.Stderr, "shim:", err)
		return ExitCannotStart, true
	}
	return 0, role == roleProbe
}

// runNamespaceInit keeps an attempt's PID namespace alive until the namespace has no member.
func runNamespaceInit() int {
	// With SIGCHLD ignored, the kernel reaps the processes that a dead shim leaves behind.
	signal.Ignore(unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGTERM, unix.SIGCHLD)
	oomscore.Protect()
	err := flockUninterrupted(namespaceLockFD, unix.LOCK_EX)
	if err == nil {
		err = unix.Ftruncate(namespaceLockFD, 0)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "shim: cannot hold the attempt's PID namespace:", err)
		return ExitCannotStart
	}
	return 0
}

func flockUninterrupted(fd, how int) error {
	for {
		if err := unix.Flock(fd, how); err != unix.EINTR {
			return err
		}
	}
}
