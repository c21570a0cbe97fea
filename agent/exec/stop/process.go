package stop

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/procfs"
)

// Process is a snapshot of one process of a task, with the /proc data needed to stop the task.
type Process struct {
	PID        int
	StartTicks uint64 // start time; distinguishes processes that reuse a PID
	state      byte
	group      int
	children   []*Process

	program           string // base name of the executable
	command           string // name under which the program was started
	threads           int
	caughtSignals     uint64 // mask of all signals that have a handler
	catches           bool   // has a handler for the stop signal
	blocks            bool   // blocks the stop signal, as sigwait users do; shells also block briefly
	ignores           bool   // ignores the stop signal
	ignoresQuit       bool   // ignores SIGQUIT, as commands that a shell starts with & do
	NamespacePID      int    // PID in the process's own PID namespace
	contextSwitches   string // context switch counters, compared to detect activity
	hasBusyDescendant bool   // not a signal target, but a descendant may be saving a checkpoint
	ContainerOnly     bool   // visible only inside the container; PID is the container's PID
}

// shellPrograms are shells. A shell runs a trap only after the foreground command exits.
var shellPrograms = []string{"sh", "bash", "dash", "ash", "zsh", "ksh", "mksh", "busybox"}

// initPrograms are container init processes. An init process forwards every signal to a single
// child and exits with that child. "starter" belongs to Apptainer.
var initPrograms = []string{"docker-init", "podman-init", "catatonit", "tini", "tini-static", "dumb-init", "starter"}

// fusePrograms are FUSE daemons that serve the files of an image. These daemons catch the stop
// signal, but must keep running as long as the task needs the files.
var fusePrograms = []string{"squashfuse", "squashfuse_ll", "fuse-overlayfs", "fuse2fs", "gocryptfs"}

// filterPrograms are pipeline filters that catch the stop signal only to discard partial output.
var filterPrograms = []string{"gzip", "pigz", "bzip2", "xz", "zstd", "lz4", "sort"}

// maxTableReads limits how many times the process table is read to get a consistent snapshot.
const maxTableReads = 5

// ListProcessTrees returns the process trees rooted at the children of root, omitting children for
// which skip returns true. If includeRoot is true, it returns the single tree rooted at root
// instead. Trees with no live process are omitted. sig is the stop signal.
func ListProcessTrees(root int, includeRoot bool, skip func(pid int) bool, sig unix.Signal) []*Process {
	var roots []*Process
	if p := readConsistentTable()[root]; includeRoot && p != nil {
		roots = []*Process{p}
	} else if p != nil {
		roots = slices.DeleteFunc(p.children, func(c *Process) bool { return skip(c.PID) })
	}
	return loadLiveTrees(roots, sig)
}

// loadLiveTrees loads the status of all processes, and returns the trees that have a live process.
func loadLiveTrees(roots []*Process, sig unix.Signal) []*Process {
	for _, p := range roots {
		p.walk(func(p *Process) { p.loadStatus(sig) })
	}
	return slices.DeleteFunc(roots, func(p *Process) bool { return !p.anyInTree((*Process).isAlive) })
}

// readConsistentTable repeats readProcessTable if a parent exits during the scan, because its children
// would be missing from their tree.
func readConsistentTable() map[int]*Process {
	for try := 1; ; try++ {
		if all, consistent := readProcessTable(); consistent || try == maxTableReads {
			return all
		}
	}
}

// readProcessTable returns all processes, keyed by PID and linked to their children. consistent is
// false if the parent of some process is missing.
func readProcessTable() (all map[int]*Process, consistent bool) {
	all, consistent = map[int]*Process{}, true
	parents := map[int]int{}
	pids := procfs.ListPIDs()
	slices.Sort(pids)
	for _, pid := range pids {
		if stat, err := procfs.ReadStat(pid); err == nil {
			all[pid] = &Process{PID: pid, StartTicks: stat.StartTicks, state: stat.State, group: stat.Group}
			parents[pid] = stat.PPID
		}
	}
	for _, pid := range pids {
		parent := all[parents[pid]]
		switch {
		case all[pid] == nil:
		case parent != nil:
			parent.children = append(parent.children, all[pid])
		case parents[pid] != 0:
			consistent = false
		}
	}
	return all, consistent
}

// loadStatus reads the program name and the disposition of sig from /proc.
func (p *Process) loadStatus(sig unix.Signal) {
	dir := procfs.Dir(p.PID)
	data, err := os.ReadFile(dir + "/status")
	if err != nil {
		p.state = 'X'
		return
	}
	p.parseStatus(data, sig)
	if program, err := os.Readlink(dir + "/exe"); err == nil {
		p.program = filepath.Base(strings.TrimSuffix(program, " (deleted)"))
	}
	if slices.Contains(fusePrograms, p.program) {
		p.state = 'X' // treat as dead so that the stop ignores the daemon
	}
}

// parseStatus fills in p from the contents of /proc/PID/status.
func (p *Process) parseStatus(status []byte, sig unix.Signal) {
	for line := range bytes.Lines(status) {
		name, value, _ := strings.Cut(strings.TrimSpace(string(line)), ":")
		value = strings.TrimSpace(value)
		switch name {
		case "Name":
			p.program = value
			p.command = value
		case "Threads":
			p.threads, _ = strconv.Atoi(value)
		case "NSpid":
			p.NamespacePID, _ = strconv.Atoi(value[strings.LastIndexAny(value, "\t ")+1:])
		case "SigCgt":
			p.caughtSignals, _ = strconv.ParseUint(value, 16, 64)
			p.catches = p.caughtSignals&signalMask(sig) != 0
		case "SigBlk":
			p.blocks = maskHasSignal(value, sig)
		case "SigIgn":
			p.ignores, p.ignoresQuit = maskHasSignal(value, sig), maskHasSignal(value, unix.SIGQUIT)
		case "voluntary_ctxt_switches", "nonvoluntary_ctxt_switches":
			p.contextSwitches += value + " "
		}
	}
}

// signalMask returns the bits of the given signals in the masks of /proc/PID/status.
func signalMask(signals ...unix.Signal) (mask uint64) {
	for _, sig := range signals {
		mask |= 1 << (uint(sig) - 1)
	}
	return mask
}

// maskHasSignal reports whether sig is set in a hexadecimal signal mask from /proc/PID/status.
func maskHasSignal(mask string, sig unix.Signal) bool {
	set, err := strconv.ParseUint(mask, 16, 64)
	return err == nil && set&signalMask(sig) != 0
}

func (p *Process) isAlive() bool { return p.state != 'Z' && p.state != 'X' }

// isStillRunning rereads /proc and reports whether the process is alive. It returns false for a
// ContainerOnly process.
func (p *Process) isStillRunning() bool {
	return !p.ContainerOnly && procfs.IsAlive(p.PID, p.StartTicks)
}

// walk calls f for p and all descendants of p, parents first.
func (p *Process) walk(f func(*Process)) {
	f(p)
	for _, c := range p.children {
		c.walk(f)
	}
}

// anyInTree reports whether f returns true for p or any descendant of p.
func (p *Process) anyInTree(f func(*Process) bool) bool {
	return f(p) || p.anyDescendant(f)
}

func (p *Process) anyDescendant(f func(*Process) bool) bool {
	return slices.ContainsFunc(p.children, func(c *Process) bool { return c.anyInTree(f) })
}

// isWaitingForChildren reports whether the process is only waiting for a child to exit.
func (p *Process) isWaitingForChildren() bool {
	if slices.Contains(initPrograms, p.program) {
		return true
	}
	if p.threads != 1 || p.state != 'S' || p.ContainerOnly {
		return false
	}
	where, _ := os.ReadFile(procfs.Dir(p.PID) + "/wchan")
	return string(where) == "do_wait" || slices.Contains(shellPrograms, p.program) && bytes.Contains(where, []byte("sigsuspend"))
}

// stdinIsPipe reports whether standard input is a pipe or socket. For a ContainerOnly process, the
// result is guessed from the program name.
func (p *Process) stdinIsPipe() bool {
	if p.ContainerOnly {
		return slices.Contains(filterPrograms, p.program)
	}
	info, err := os.Stat(procfs.Dir(p.PID) + "/fd/0")
	return err == nil && info.Mode()&(os.ModeNamedPipe|os.ModeSocket) != 0
}

// handlesSignal reports whether the process runs its own shutdown logic on the stop signal.
func (p *Process) handlesSignal() bool {
	switch {
	case !p.isAlive() || p.ignores || slices.Contains(filterPrograms, p.program) || slices.Contains(initPrograms, p.program):
		return false
	case slices.Contains(shellPrograms, p.program):
		return p.catches
	}
	return p.catches || p.blocks
}

// survivesSignal reports whether the process handles or ignores the stop signal.
func (p *Process) survivesSignal() bool { return p.handlesSignal() || p.isAlive() && p.ignores }

// isSignalTarget reports whether p should receive the stop signal on behalf of its subtree. A
// target handles the signal and is responsible for stopping its own children. A shell is not a
// target while a descendant handles or ignores the signal, because the shell's trap would run only
// after that descendant exits.
func (p *Process) isSignalTarget() bool {
	return p.handlesSignal() && !(slices.Contains(shellPrograms, p.program) && p.anyDescendant((*Process).survivesSignal))
}

// foregroundChildren returns the foreground commands of a shell, or nil if p is not a shell. A
// shell runs no traps until these commands exit.
func (p *Process) foregroundChildren() (commands []*Process) {
	for _, c := range p.children {
		if slices.Contains(shellPrograms, p.program) && c.isAlive() && (!c.ignoresQuit || p.ignoresQuit) {
			commands = append(commands, c)
		}
	}
	return commands
}
