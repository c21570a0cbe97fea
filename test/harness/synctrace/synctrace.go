// Package synctrace lets a test observe and fail the fsync calls of a function. It uses a seccomp
// filter on one thread, so it needs no privileges and no hook in the tested code.
package synctrace

import (
	"fmt"
	"os"
	"runtime"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

// notification is struct seccomp_notif.
type notification struct {
	id   uint64
	_    [24]byte
	args [6]uint64
}

// response is struct seccomp_notif_resp.
type response struct {
	id    uint64
	_     int64
	errno int32
	_     uint32
}

// Run calls do, and calls onSync in place of each fsync or fdatasync by do's goroutine. onSync
// receives the path of the file and returns the call's result; 0 means success. A signal can
// repeat a call. Run skips the test if the kernel does not support the filter.
func Run(t *testing.T, do func() error, onSync func(path string) unix.Errno) error {
	t.Helper()
	var done [2]int
	if err := unix.Pipe2(done[:], unix.O_CLOEXEC); err != nil {
		t.Fatal(err)
	}
	defer unix.Close(done[0])
	listeners, result := make(chan int, 1), make(chan error, 1)
	go onDisposableThread(func() {
		defer unix.Close(done[1])
		listener, err := installFilter()
		if listeners <- listener; err == nil {
			err = do()
		}
		result <- err
	})
	listener := <-listeners
	if listener < 0 {
		t.Skipf("seccomp notifications are unavailable: %v", <-result)
	}
	defer unix.Close(listener)
	for {
		fds := []unix.PollFd{{Fd: int32(listener), Events: unix.POLLIN}, {Fd: int32(done[0]), Events: unix.POLLIN}}
		if _, err := unix.Poll(fds, -1); err != nil && err != unix.EINTR {
			t.Fatal(err)
		}
		if fds[1].Revents != 0 {
			return <-result
		}
		if fds[0].Revents&unix.POLLIN != 0 {
			answer(listener, onSync)
		}
	}
}

// onDisposableThread calls do on a thread that ends with the calling goroutine. The main thread
// cannot end, so onDisposableThread avoids that thread.
func onDisposableThread(do func()) {
	runtime.LockOSThread()
	if unix.Gettid() != unix.Getpid() {
		do()
		return
	}
	defer runtime.UnlockOSThread()
	ended := make(chan struct{})
	go func() { defer close(ended); onDisposableThread(do) }()
	<-ended
}

// answer handles one intercepted call. The requests fail if a signal has interrupted the call, and
// the kernel then restarts the call.
func answer(listener int, onSync func(path string) unix.Errno) {
	var n notification
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(listener), unix.SECCOMP_IOCTL_NOTIF_RECV, uintptr(unsafe.Pointer(&n))); errno != 0 {
		return
	}
	path, _ := os.Readlink(fmt.Sprintf("/proc/self/fd/%d", n.args[0]))
	r := response{id: n.id, errno: -int32(onSync(path))}
	_, _, _ = unix.Syscall(unix.SYS_IOCTL, uintptr(listener), unix.SECCOMP_IOCTL_NOTIF_SEND, uintptr(unsafe.Pointer(&r)))
}

// installFilter intercepts the current thread's sync calls. It returns the descriptor that receives
// the notifications, or -1.
func installFilter() (int, error) {
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // load the system call number
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_FSYNC, Jt: 2},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_FDATASYNC, Jt: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_USER_NOTIF},
	}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return -1, err
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	fd, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, unix.SECCOMP_FILTER_FLAG_NEW_LISTENER, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return -1, errno
	}
	return int(fd), nil
}
