package taskfs

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"sync"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// identity holds the IDs that the kernel uses to check a thread's file permissions.
type identity struct {
	uid, gid int
	groups   []int
}

var processIdentity = sync.OnceValues(func() (identity, error) {
	groups, err := unix.Getgroups()
	return identity{os.Geteuid(), os.Getegid(), groups}, err
})

// AsUser calls f with the file permissions of user, or of this process if user is nil. f must not
// start goroutines or call AsUser.
//
// The calling thread changes its IDs and restores them, because passing each system call to a
// dedicated thread would cost two context switches.
func AsUser(user *syscall.Credential, f func() error) error {
	if user == nil {
		return f()
	}
	own, err := processIdentity()
	if err != nil {
		return err
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if signal := parentDeathSignal(); signal != 0 { // a change of IDs clears the signal
		defer func() { _ = unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(signal), 0, 0, 0) }()
	}
	task := identity{int(user.Uid), int(user.Gid), make([]int, len(user.Groups))}
	for i, g := range user.Groups {
		task.groups[i] = int(g)
	}
	// unix.Setgroups affects only this thread, unlike syscall.Setgroups.
	if err := unix.Setgroups(task.groups); err != nil {
		return fmt.Errorf("cannot switch to the groups of user %d: %w", task.uid, err)
	}
	defer func() {
		if err := errors.Join(own.setIDs(), unix.Setgroups(own.groups)); err != nil {
			panic("taskfs: cannot restore the thread's identity: " + err.Error())
		}
	}()
	if err := task.setIDs(); err != nil {
		return err
	}
	return f()
}

// AsUserOrAgent calls f as user. If permission is denied, it calls f again as this process. The agent
// must have chosen the paths that f uses.
func AsUserOrAgent(user *syscall.Credential, f func() error) error {
	err := AsUser(user, f)
	if user != nil && errors.Is(err, os.ErrPermission) {
		return f()
	}
	return err
}

// AsAgentOrUser is like AsUserOrAgent in the opposite order. On NFS with root_squash, root has fewer
// rights than user.
func AsAgentOrUser(user *syscall.Credential, f func() error) error {
	err := f()
	if user != nil && errors.Is(err, os.ErrPermission) {
		return AsUser(user, f)
	}
	return err
}

// asProcess calls f with the file permissions of this process, from a function that AsUser has
// called for user.
func asProcess(user *syscall.Credential, f func() error) error {
	if user == nil {
		return f()
	}
	own, err := processIdentity()
	if err != nil {
		return err
	}
	defer func() {
		if err := (identity{uid: int(user.Uid), gid: int(user.Gid)}).setIDs(); err != nil {
			panic("taskfs: cannot restore the task's identity: " + err.Error())
		}
	}()
	if err := own.setIDs(); err != nil {
		return err
	}
	return f()
}

// parentDeathSignal returns the signal that the calling thread gets when its parent exits, or 0.
func parentDeathSignal() (signal int32) {
	_, _, _ = unix.RawSyscall(unix.SYS_PRCTL, unix.PR_GET_PDEATHSIG, uintptr(unsafe.Pointer(&signal)), 0)
	return signal
}

// setIDs sets the file system user and group of the calling thread.
func (id identity) setIDs() error {
	_, _ = unix.SetfsgidRetGid(id.gid)
	_, _ = unix.SetfsuidRetUid(id.uid)
	// The calls report no errors. With an invalid ID, they return the current ID.
	gid, _ := unix.SetfsgidRetGid(-1)
	uid, _ := unix.SetfsuidRetUid(-1)
	if uid != id.uid || gid != id.gid {
		return fmt.Errorf("cannot switch to the file permissions of user %d: %w", id.uid, unix.EPERM)
	}
	return nil
}
