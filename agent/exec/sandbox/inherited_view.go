package sandbox

import (
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

// This file passes a View to a child process that may be unable to mount, because the child starts
// in a Landlock domain.

// The descriptors that a child receives from Open, as the first of exec.Cmd.ExtraFiles.
const inheritedNamespaceFD, inheritedRootFD = 3, 4

// Open creates a mount namespace that implements v, and returns the files with which a child
// process can call EnterInheritedView. The caller must close the files.
func (v View) Open() (files []*os.File, err error) {
	onTemporaryThread(func() {
		if err = v.Enter(); err != nil {
			return
		}
		// Joining a namespace resets the root directory, which would undo the agent's chroot.
		for _, path := range []string{"/proc/thread-self/ns/mnt", "/"} {
			var f *os.File
			if f, err = os.Open(path); err != nil {
				return
			}
			files = append(files, f)
		}
	})
	return files, err
}

// CloseInheritedViewOnExec keeps the files from View.Open out of the programs that this process
// starts.
func CloseInheritedViewOnExec() {
	unix.CloseOnExec(inheritedNamespaceFD)
	unix.CloseOnExec(inheritedRootFD)
}

// EnterInheritedView moves the calling thread into the mount namespace that the parent process
// created with View.Open. The thread must be locked.
func EnterInheritedView() error {
	if err := unix.Unshare(unix.CLONE_FS); err != nil {
		return err
	}
	if err := unix.Setns(inheritedNamespaceFD, unix.CLONE_NEWNS); err != nil {
		return err
	}
	if err := unix.Fchdir(inheritedRootFD); err != nil {
		return err
	}
	return unix.Chroot(".")
}

// MountNamespacesSupported reports whether this process can enter a View.
func MountNamespacesSupported() (supported bool) {
	onTemporaryThread(func() { supported = unshareMounts() == nil })
	return supported
}

// CanEnter reports whether this process can create a mount namespace that implements v.
func (v View) CanEnter() (ok bool) {
	onTemporaryThread(func() { ok = v.Enter() == nil })
	return ok
}

// onTemporaryThread calls f on a thread that exits afterwards. It never uses the main thread, which
// cannot exit and whose namespaces /proc reports for the whole process.
func onTemporaryThread(f func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread()
		if unix.Gettid() != os.Getpid() {
			f()
			return
		}
		defer runtime.UnlockOSThread()
		onTemporaryThread(f)
	}()
	<-done
}
