package sandbox

import (
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// TestSeccompFilterDeniesUnlistedSyscalls installs the filter on a thread. System calls that are
// not on the allowlist must be denied, and the others must reach the kernel.
func TestSeccompFilterDeniesUnlistedSyscalls(t *testing.T) {
	if !SeccompSupported() {
		t.Skip("this machine filters no system calls")
	}
	const ring, rawIP = unix.SYS_IO_URING_SETUP, 0x0200000
	none := ^uintptr(0)
	for _, c := range []struct {
		what                string
		number, a1, a2, a3  uintptr
		confined, withSpace unix.Errno
	}{
		{"a namespace", unix.SYS_UNSHARE, unix.CLONE_NEWUSER, 0, 0, unix.EPERM, unix.EINVAL}, // A multithreaded process gets EINVAL.
		{"a namespace with a process", unix.SYS_CLONE, unix.CLONE_NEWUSER | unix.CLONE_THREAD, 0, 0, unix.EPERM, unix.EINVAL},
		{"a process whose flags cannot be seen", unix.SYS_CLONE3, 0, 0, 0, unix.ENOSYS, unix.EINVAL},
		{"a mount", unix.SYS_UMOUNT2, 0, none, 0, unix.EPERM, unix.EINVAL},
		{"a program in the kernel", unix.SYS_BPF, none, 0, 0, unix.EPERM, unix.EPERM},
		{"io_uring", ring, 0, 0, 0, unix.EPERM, unix.EPERM},
		{"the kernel's ciphers", unix.SYS_SOCKET, unix.AF_ALG, unix.SOCK_SEQPACKET, 0, unix.EPERM, unix.EPERM},
		{"an odd personality", unix.SYS_PERSONALITY, rawIP, 0, 0, unix.EPERM, unix.EPERM},
		{"a call of the future", 9999, 0, 0, 0, unix.ENOSYS, unix.ENOSYS},
		{"a socket", unix.SYS_SOCKET, unix.AF_INET, none, 0, unix.EINVAL, unix.EINVAL},
		{"what personality it has", unix.SYS_PERSONALITY, 0xffffffff, 0, 0, 0, 0},
		{"a debugger", unix.SYS_PTRACE, unix.PTRACE_CONT, none, 0, unix.ESRCH, unix.ESRCH},
		{"a rank's memory", unix.SYS_PROCESS_VM_READV, none, 0, 0, 0, 0},
		{"a rank's file", unix.SYS_PIDFD_GETFD, none, 0, 0, unix.EBADF, unix.EBADF},
		{"the memory next to a processor", unix.SYS_SET_MEMPOLICY, none, 0, 0, unix.EINVAL, unix.EINVAL},
	} {
		for allowNamespaces, want := range map[bool]unix.Errno{false: c.confined, true: c.withSpace} {
			got := make(chan unix.Errno)
			go func() {
				runtime.LockOSThread() // Never unlocked, so the thread exits with its filter.
				if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
					t.Error(err)
				}
				if err := ApplySeccomp(allowNamespaces); err != nil {
					t.Error(err)
				}
				_, _, errno := unix.RawSyscall(c.number, c.a1, c.a2, c.a3)
				got <- errno
			}()
			if errno := <-got; errno != want {
				t.Errorf("system call %s with allowNamespaces = %t returned %v, want %v", c.what, allowNamespaces, errno, want)
			}
		}
	}
}

// interpretBPF interprets a BPF filter program for one system call, as the kernel would. It
// supports only the instructions that these filters use.
func interpretBPF(t *testing.T, program []unix.SockFilter, number, argument uint32) (action uint32) {
	t.Helper()
	a := number
	for at := 0; at < len(program); at++ {
		i := program[at]
		holds := false
		switch i.Code {
		case unix.BPF_LD | unix.BPF_W | unix.BPF_ABS:
			a = argument
			continue
		case unix.BPF_RET | unix.BPF_K:
			return i.K
		case unix.BPF_JMP | unix.BPF_JA:
			at += int(i.K)
			continue
		case unix.BPF_JMP | unix.BPF_JGE | unix.BPF_K:
			holds = a >= i.K
		case unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K:
			holds = a == i.K
		case unix.BPF_JMP | unix.BPF_JSET | unix.BPF_K:
			holds = a&i.K != 0
		default:
			t.Fatalf("the BPF interpreter does not support the instruction %+v", i)
		}
		if holds {
			at += int(i.Jt)
		} else {
			at += int(i.Jf)
		}
	}
	t.Fatal("the BPF program ended without a return instruction")
	return 0
}

func TestSeccompProgramMatchesSyscallListOnEveryArch(t *testing.T) {
	for _, allowNamespaces := range []bool{false, true} {
		tables, err := parseSyscallList(syscallList, allowNamespaces)
		if err != nil {
			t.Fatal(err)
		}
		for column, table := range tables {
			program, counts := table.appendFilter(nil), map[uint32]int{}
			for number := range uint32(2000) {
				got, want := interpretBPF(t, program, number, 0), actionENOSYS
				if int(number) < len(table.actions) {
					want = table.actions[number]
				}
				if want == actionConditional {
					want = actionAllow // Every conditional call allows the argument 0.
				}
				if got != want {
					t.Errorf("the filter for architecture column %d handles system call %d with action %x, want %x",
						column, number, got, want)
				}
				counts[got]++
			}
			if counts[actionAllow] < 250 || counts[actionEPERM] < 20 {
				t.Errorf("the filter for architecture column %d allows %d system calls and denies %d, want at least 250 and 20",
					column, counts[actionAllow], counts[actionEPERM])
			}
			if len(program) > 1000 {
				t.Errorf("the filter for architecture column %d has %d instructions, want at most 1000", column, len(program))
			}
		}
	}
}

// TestParseSyscallListRejectsMalformedLines checks that a malformed allowlist is an error, so that
// a partial filter is never installed.
func TestParseSyscallListRejectsMalformedLines(t *testing.T) {
	for text, want := range map[string]string{"read 0": `"read" needs a number for every architecture`, "read 0 3 63 x": "read: invalid argument condition \"x\"", "read 0 3 63 0=zz": "read: strconv"} {
		if _, err := parseSyscallList(text, false); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("parseSyscallList(%q) returned %v, want an error that contains %q", text, err, want)
		}
	}
}

func BenchmarkPut(b *testing.B) {
	for b.Loop() {
		done := make(chan struct{})
		go func() {
			defer close(done)
			runtime.LockOSThread()
			_ = unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
			if err := ApplySeccomp(false); err != nil {
				b.Error(err)
			}
		}()
		<-done
	}
}
