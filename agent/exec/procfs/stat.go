package procfs

import (
	"bytes"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
)

// bootID caches the result of BootID.
var bootID atomic.Pointer[string]

// BootID returns the kernel's unique ID for the current boot, or "" if the ID cannot be read.
func BootID() string {
	if known := bootID.Load(); known != nil {
		return *known
	}
	data, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return ""
	}
	id := strings.TrimSpace(string(data))
	bootID.Store(&id)
	return id
}

// ListPIDs returns the PIDs of all processes.
func ListPIDs() []int { return listPIDsIn(root) }

func listPIDsIn(proc string) []int {
	d, err := os.Open(proc)
	if err != nil {
		return nil
	}
	defer d.Close()
	names, _ := d.Readdirnames(-1)
	var pids []int
	for _, name := range names {
		if pid, err := strconv.Atoi(name); err == nil {
			pids = append(pids, pid)
		}
	}
	return pids
}

// Stat holds the fields of /proc/PID/stat that identify a process.
type Stat struct {
	PPID       int
	Group      int    // process group
	StartTicks uint64 // start time, in clock ticks since boot
	State      byte
	BeforeExec bool // the process was forked and has not called exec
}

// flagForkNoExec is the kernel's PF_FORKNOEXEC process flag.
const flagForkNoExec = 0x40

// IsAlive reports whether the process with the given PID and start time exists and has not exited.
func IsAlive(pid int, startTicks uint64) bool {
	stat, err := ReadStat(pid)
	return err == nil && stat.StartTicks == startTicks && !stat.HasExited()
}

// HasExited reports whether the process is a zombie or dead.
func (s Stat) HasExited() bool { return s.State == 'Z' || s.State == 'X' }

// ReadStat reads /proc/PID/stat.
func ReadStat(pid int) (Stat, error) {
	data, err := os.ReadFile(Dir(pid) + "/stat")
	if err != nil {
		return Stat{}, err
	}
	// The parenthesized command name can contain any character, so count fields from the last ')'.
	end := bytes.LastIndexByte(data, ')')
	if end < 0 {
		return Stat{}, fmt.Errorf("the stat file of process %d has no command name", pid)
	}
	fields := strings.Fields(string(data[end+1:]))
	const stateField, ppidField, groupField, flagsField, startField = 0, 1, 2, 6, 19
	if len(fields) <= startField {
		return Stat{}, fmt.Errorf("the stat file of process %d has only %d fields", pid, len(fields))
	}
	ppid, err := strconv.Atoi(fields[ppidField])
	if err != nil {
		return Stat{}, fmt.Errorf("process %d: %w", pid, err)
	}
	startTicks, err := strconv.ParseUint(fields[startField], 10, 64)
	if err != nil {
		return Stat{}, fmt.Errorf("process %d: %w", pid, err)
	}
	flags, err := strconv.ParseUint(fields[flagsField], 10, 32)
	if err != nil {
		return Stat{}, fmt.Errorf("process %d: %w", pid, err)
	}
	group, _ := strconv.Atoi(fields[groupField])
	return Stat{PPID: ppid, Group: group, StartTicks: startTicks, State: fields[stateField][0], BeforeExec: flags&flagForkNoExec != 0}, nil
}
