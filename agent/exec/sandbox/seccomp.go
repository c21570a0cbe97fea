package sandbox

import (
	_ "embed"
	"fmt"
	"runtime"
	"strconv"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"
)

//go:generate go run ./generate

//go:embed list.txt
var syscallList string

// Field offsets in the filter's input (struct seccomp_data), and the actions that the filter
// returns.
const (
	syscallNumberOffset, archOffset, argsOffset = 0, 4, 16

	actionAllow  = unix.SECCOMP_RET_ALLOW
	actionEPERM  = unix.SECCOMP_RET_ERRNO | uint32(unix.EPERM)
	actionENOSYS = unix.SECCOMP_RET_ERRNO | uint32(unix.ENOSYS) // mimics an older kernel, so programs fall back to other system calls
)

// nativeAuditArchs lists the architectures that this machine can run, indexed by column in
// list.txt.
var nativeAuditArchs = map[string][]uint32{"amd64": {unix.AUDIT_ARCH_X86_64, unix.AUDIT_ARCH_I386}, "arm64": {2: unix.AUDIT_ARCH_AARCH64}}[runtime.GOARCH]

// SeccompSupported reports whether this machine supports seccomp filters.
func SeccompSupported() bool {
	return nativeAuditArchs != nil && unix.Prctl(unix.PR_SET_SECCOMP, unix.SECCOMP_MODE_FILTER, 0, 0, 0) == unix.EFAULT // EFAULT: filter mode is supported, but the filter pointer is null
}

// ApplySeccomp restricts the calling thread and its future children to the system calls in
// list.txt. It does nothing if seccomp is unsupported. The thread must have no_new_privs set.
//
// If allowNamespaces is true, the filter also permits creating namespaces and mounting file
// systems. Programs that run images without a container daemon need those calls.
func ApplySeccomp(allowNamespaces bool) error {
	if !SeccompSupported() {
		return nil
	}
	tables, err := parseSyscallList(syscallList, allowNamespaces)
	if err != nil {
		return err
	}
	program := make([]unix.SockFilter, 0, initialFilterCapacity)
	for column, arch := range nativeAuditArchs {
		if arch == 0 {
			continue
		}
		program = append(program, bpfLoad(archOffset), bpfJumpIf(unix.BPF_JEQ, arch, 1, 0), bpfJump(0), bpfLoad(syscallNumberOffset))
		at := len(program) - 1
		program = tables[column].appendFilter(program)
		program[at-1] = bpfJump(len(program) - at)
	}
	program = append(program, bpfReturn(actionEPERM))
	filter := unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]}
	// Without SPEC_ALLOW, kernels before 5.16 enable speculation mitigations that slow down a
	// filtered process. The mitigations protect only against untrusted code in the same address
	// space.
	_, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, unix.SECCOMP_FILTER_FLAG_SPEC_ALLOW, uintptr(unsafe.Pointer(&filter)))
	if errno == unix.EINVAL || errno == unix.ENOSYS { // kernels before 4.17 lack the flag, and those before 3.17 the call
		_, _, errno = unix.Syscall(unix.SYS_PRCTL, unix.PR_SET_SECCOMP, unix.SECCOMP_MODE_FILTER, uintptr(unsafe.Pointer(&filter)))
	}
	if errno != 0 {
		return fmt.Errorf("cannot apply the seccomp filter: %w", errno)
	}
	return nil
}

// syscallTable holds the filter action for each system call of one architecture, indexed by system
// call number. Numbers past the end of actions belong to calls that are newer than list.txt.
type syscallTable struct {
	actions    []uint32
	conditions map[uint32]argCondition // for calls allowed only with certain arguments, keyed by number
}

// argCondition restricts one system call argument. The argument must equal one of values or, if
// values is empty, have none of forbiddenBits set.
type argCondition struct {
	argument      uint32
	values        []uint32
	forbiddenBits uint32
}

// Pseudo-actions. actionConditional marks a system call that has an argCondition. actionUnchanged
// makes setAction keep the existing action, which is EPERM by default.
const actionConditional, actionUnchanged uint32 = 1, 2

// parseSyscallList parses the contents of list.txt into one table per architecture. It runs at the
// start of every sandboxed task, so it avoids temporary allocations.
func parseSyscallList(list string, allowNamespaces bool) (tables [archCount]syscallTable, err error) {
	wanted := true
	for line := range strings.Lines(list) {
		var words [1 + archCount + 1]string // name, one number per architecture, optional condition
		n := 0
		for word := range strings.FieldsSeq(line) {
			if words[min(n, len(words)-1)] = word; word == "#" {
				break
			}
			n++
		}
		name := words[0]
		switch {
		case n == 0:
			continue
		case name[0] == '[':
			wanted = allowNamespaces || name != "[spaces]"
			continue
		case n <= archCount:
			return tables, fmt.Errorf("invalid system call list: %q needs a number for every architecture", name)
		}
		action, cond := uint32(actionAllow), argCondition{}
		switch {
		case !wanted && name == "clone3": // seccomp cannot inspect clone3 flags; ENOSYS makes programs use clone
			action = actionENOSYS
		case !wanted:
			action = actionUnchanged
		case n > 1+archCount:
			action = actionConditional
			if cond, err = parseArgCondition(words[1+archCount]); err != nil {
				return tables, fmt.Errorf("invalid system call list: %s: %w", name, err)
			}
		}
		for i := range tables {
			if err := tables[i].setAction(words[1+i], action, cond); err != nil {
				return tables, fmt.Errorf("invalid system call list: %s: %w", name, err)
			}
		}
	}
	return tables, nil
}

// archCount is the number of architecture columns in list.txt.
const archCount = 3

// setAction sets the action for the system call with the number in text. A text of "-" means that
// the architecture lacks the call.
func (t *syscallTable) setAction(text string, action uint32, cond argCondition) error {
	if text == "-" {
		return nil
	}
	number, err := strconv.Atoi(text)
	if err != nil {
		return err
	}
	if t.actions == nil {
		t.actions, t.conditions = make([]uint32, 0, 512), map[uint32]argCondition{}
	}
	for len(t.actions) <= number {
		t.actions = append(t.actions, actionEPERM)
	}
	if action == actionConditional {
		t.conditions[uint32(number)] = cond
	}
	if action != actionUnchanged {
		t.actions[number] = action
	}
	return nil
}

// parseArgCondition parses a condition with hexadecimal values. "0=1,2" requires argument 0 to be 1
// or 2. "0&ff" requires argument 0 to have none of the bits 0xff set. The kernel uses only the low
// 32 bits of the affected arguments.
func parseArgCondition(text string) (c argCondition, err error) {
	at := strings.IndexAny(text, "=&")
	if at != 1 {
		return c, fmt.Errorf("invalid argument condition %q", text)
	}
	c.argument = uint32(text[0] - '0')
	for word := range strings.SplitSeq(text[2:], ",") {
		value, err := strconv.ParseUint(word, 16, 32)
		if err != nil {
			return c, err
		}
		if text[1] == '&' {
			c.forbiddenBits = uint32(value)
		} else {
			c.values = append(c.values, uint32(value))
		}
	}
	return c, nil
}
