// Package oldkernel simulates an old kernel, or an old container runtime that rejects unknown
// system calls. It runs a program under a seccomp filter that fails all newer system calls.
//
// Files that only newer kernels provide, such as cgroup.kill, remain visible. Tests call Main from
// TestMain.
package oldkernel

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Subcommand is the first argument that tells a test binary to call Main. The remaining arguments
// are a Profile name and a command.
const Subcommand = "on-old-kernel"

// Profile describes the system calls that a simulated system supports.
type Profile struct {
	Name       string
	MaxSyscall uint32     // highest supported system call number; Linux assigns numbers chronologically
	Error      unix.Errno // error for newer calls; clone3 always gets ENOSYS, or glibc could not create threads
}

// Profiles lists the simulated systems: the CentOS 7 kernel, and container runtimes from before
// 2019, which reject unknown system calls with EPERM.
var Profiles = []Profile{
	{"linux-3.10", unix.SYS_FINIT_MODULE, unix.ENOSYS},
	{"old-runtime", unix.SYS_PIDFD_SEND_SIGNAL - 1, unix.EPERM},
}

// NoLandlock simulates Linux 5.12, the last version without Landlock. It is not in Profiles, because it
// lacks nothing that a task's lifecycle needs.
var NoLandlock = Profile{"no-landlock", unix.SYS_LANDLOCK_CREATE_RULESET - 1, unix.ENOSYS}

// Main replaces this process with the command args[1:], run under the profile named by args[0]. It
// returns an exit code only on failure.
func Main(args []string) int {
	for _, e := range append(slices.Clip(Profiles), NoLandlock) {
		if len(args) > 1 && e.Name == args[0] {
			fmt.Fprintf(os.Stderr, "%s: %v\n", Subcommand, e.exec(args[1:]))
			return 126
		}
	}
	fmt.Fprintf(os.Stderr, "%s: want an era and a command, got %q\n", Subcommand, args)
	return 2
}

// exec installs the profile's filter and execs command. It returns only on failure.
func (p Profile) exec(command []string) error {
	path, err := exec.LookPath(command[0])
	if err != nil {
		return err
	}
	runtime.LockOSThread() // the filter applies only to this thread, which must also call exec
	err = installFilter([]unix.SockFilter{
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_CLONE3, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(unix.ENOSYS)},
		{Code: unix.BPF_JMP | unix.BPF_JGT | unix.BPF_K, K: p.MaxSyscall, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(p.Error)},
	})
	if err != nil {
		return err
	}
	return syscall.Exec(path, command, os.Environ())
}

// DenySyscall makes a system call fail with EPERM in the calling thread and its children. The
// calling goroutine must be locked to its thread and must not unlock it.
func DenySyscall(call uint32) error {
	return installFilter([]unix.SockFilter{
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: call, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EPERM)},
	})
}

// installFilter installs a seccomp filter on the calling thread. The rules start with the system
// call number loaded. Calls that match no rule are allowed.
func installFilter(rules []unix.SockFilter) error {
	const numberOffset = 0 // offset in struct seccomp_data
	filter := append([]unix.SockFilter{{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: numberOffset}}, rules...)
	filter = append(filter, unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW})
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	if os.Getuid() != 0 {
		if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
			return err
		}
	}
	if err := unix.Prctl(unix.PR_SET_SECCOMP, unix.SECCOMP_MODE_FILTER, uintptr(unsafe.Pointer(&program)), 0, 0); err != nil {
		return fmt.Errorf("filter system calls: %w", err)
	}
	return nil
}
