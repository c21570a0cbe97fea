package slurmnode

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"llmos/proto/slurm"
)

// This file passes the soft resource limits of sbatch and srun to the processes that they start. The
// limits travel in the environment.

const (
	limitPrefix = "SLURM_RLIMIT_"
	// limitsArgument makes slurm.NodeCommand set the limits and execute a program.
	limitsArgument = "limits"
	// loginOpenFiles is the limit of a login shell in which the user has not run ulimit.
	loginOpenFiles = 1024
)

var resourcesByName = map[string]int{"AS": unix.RLIMIT_AS, "CORE": unix.RLIMIT_CORE, "CPU": unix.RLIMIT_CPU, "DATA": unix.RLIMIT_DATA,
	"FSIZE": unix.RLIMIT_FSIZE, "MEMLOCK": unix.RLIMIT_MEMLOCK, "NOFILE": unix.RLIMIT_NOFILE, "NPROC": unix.RLIMIT_NPROC,
	"RSS": unix.RLIMIT_RSS, "STACK": unix.RLIMIT_STACK}

// inheritedLimits returns the soft limits with which this process started, by name.
var inheritedLimits = sync.OnceValue(func() map[string]uint64 {
	// Go raises the limit on open files, and only an exec restores it, even if the exec fails. The raw
	// call raises it again without changing what child processes inherit.
	var raised unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &raised) == nil {
		_ = syscall.Exec("/", nil, nil)
		defer func() {
			_, _, _ = unix.RawSyscall6(unix.SYS_PRLIMIT64, 0, unix.RLIMIT_NOFILE, uintptr(unsafe.Pointer(&raised)), 0, 0, 0)
		}()
	}
	limits := map[string]uint64{}
	for name, resource := range resourcesByName {
		var limit unix.Rlimit
		if unix.Getrlimit(resource, &limit) == nil {
			limits[name] = limit.Cur
		}
	}
	return limits
})

// AddLimits adds the limits that --propagate selects to env. Without the option, a process in a job
// passes on all limits. A login host often has limits that would break training, so it passes on only
// the stack size and a changed limit on open files.
func AddLimits(env slurm.Env, v slurm.Values) error {
	limits := inheritedLimits()
	names := strings.Split(strings.ToUpper(cmp.Or(v["propagate"], "ALL")), ",")
	if !v.Has("propagate") && os.Getenv(EnvJob) == "" {
		names = []string{"STACK"}
		if limits["NOFILE"] != loginOpenFiles {
			names = append(names, "NOFILE")
		}
	}
	for _, name := range names {
		if _, known := resourcesByName[name]; !known && name != "ALL" && name != "NONE" {
			return fmt.Errorf("invalid value %q for --propagate: use ALL, NONE or limits such as STACK,NOFILE", v["propagate"])
		}
	}
	for name, limit := range limits {
		if slices.Contains(names, name) || slices.Contains(names, "ALL") {
			env[limitPrefix+name] = strconv.FormatUint(limit, 10)
		}
	}
	return nil
}

// withLimits returns the program and the arguments that run a command with the limits in env. It
// removes the limits that the command would inherit anyway.
func withLimits(path string, argv []string, env slurm.Env) (string, []string) {
	differs := false
	for name, limit := range inheritedLimits() {
		if env[limitPrefix+name] == strconv.FormatUint(limit, 10) {
			delete(env, limitPrefix+name)
		}
		differs = differs || env[limitPrefix+name] != ""
	}
	if !differs {
		return path, argv
	}
	return "/proc/self/exe", append([]string{"llmos", slurm.NodeCommand, limitsArgument, path}, argv...)
}

// execWithLimits applies the limits in the environment, up to the hard limits, and executes a program.
func execWithLimits(path string, argv []string) (exitCode int) {
	env := slices.DeleteFunc(os.Environ(), func(entry string) bool { return strings.HasPrefix(entry, limitPrefix) })
	for name, resource := range resourcesByName {
		var limit syscall.Rlimit
		wanted, err := strconv.ParseUint(os.Getenv(limitPrefix+name), 10, 64)
		if err == nil && syscall.Getrlimit(resource, &limit) == nil {
			limit.Cur = min(wanted, limit.Max)
			_ = syscall.Setrlimit(resource, &limit)
		}
	}
	errno, _ := syscall.Exec(path, argv, env).(syscall.Errno)
	fmt.Fprintf(os.Stderr, "slurmstepd: error: %s\n", slurm.Printable((&execError{argv[0], errno}).Error()))
	return int(errno)
}
