package stop

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/procfs"
	"llmos/agent/exec/sandbox"
	"llmos/proto/util/ctxtime"
)

// stackDumpSignal makes a Python process print the stacks of all threads. Package agent/taskenv and
// the Python SDK install the handler for the same signal number.
const stackDumpSignal = unix.Signal(62)

const (
	stackDumpTimeout   = 3 * time.Second        // for all processes of a task
	stackWriteDelay    = 500 * time.Millisecond // lets Python print, and lets other ranks be dumped before this rank exits
	maxDumpedProcesses = 32                     // per task
	maxDumpedThreads   = 512                    // per process
	maxKernelFrames    = 8                      // per thread
	maxPySpyBytes      = 32 << 10
)

// pySpyPaths lists where to look for py-spy. Only system directories are allowed because py-spy
// runs with the shim's privileges.
var pySpyPaths = []string{"/usr/local/bin/py-spy", "/usr/bin/py-spy"}

// dumpStacksWithTimeout calls dumpStacks, and abandons the dump if a read from a process blocks.
func (r Request) dumpStacksWithTimeout() {
	ctx, cancel := context.WithTimeout(context.Background(), stackDumpTimeout+stackWriteDelay)
	defer cancel()
	log := r.LogStacks
	r.LogStacks = func(text string) {
		if ctx.Err() == nil {
			log(text)
		}
	}
	go func() {
		defer cancel()
		r.dumpStacks()
	}()
	<-ctx.Done()
}

// dumpStacks writes the stack traces of the task's processes to the task log.
func (r Request) dumpStacks() {
	ctx, cancel := context.WithTimeout(context.Background(), stackDumpTimeout)
	defer cancel()
	var all []*Process
	for _, roots := range r.List(stackDumpSignal) {
		roots.walk(func(p *Process) {
			if p.isAlive() && !p.ContainerOnly && len(all) < maxDumpedProcesses {
				all = append(all, p)
			}
		})
	}
	r.LogStacks(fmt.Sprintf("stopping the attempt because it is hung; stack traces of this task's processes (%d):", len(all)))
	for _, p := range all {
		r.LogStacks(fmt.Sprintf("process %d (%s)%s", p.PID, p.program, summarizeThreads(p.PID)))
		if !strings.HasPrefix(p.program, "python") {
			continue
		}
		if dump := runPySpy(ctx, p.PID); dump != "" {
			r.LogStacks(dump)
		} else if p.catches {
			r.Send(p, stackDumpSignal)
			r.Send(p, unix.SIGCONT)
			_ = ctxtime.Sleep(ctx, stackWriteDelay/10) // keeps the output of different processes from interleaving
		} else {
			r.LogStacks("no Python stack trace is available; install py-spy on the node, or call llmos.init() in the program")
		}
	}
	_ = ctxtime.Sleep(ctx, stackWriteDelay)
}

// summarizeThreads describes the state and kernel stack of each thread of process pid. Identical
// threads share one line.
func summarizeThreads(pid int) string {
	dirs, _ := filepath.Glob(procfs.Dir(pid) + "/task/*")
	var places []string
	counts := map[string]int{}
	for _, dir := range dirs[:min(len(dirs), maxDumpedThreads)] {
		place := describeThread(dir)
		if counts[place]++; counts[place] == 1 {
			places = append(places, place)
		}
	}
	var text strings.Builder
	for _, place := range places {
		fmt.Fprintf(&text, "\n  %d x %s", counts[place], place)
	}
	return text.String()
}

// describeThread returns the state and kernel stack of the thread with the /proc directory dir. If
// the shim cannot read the stack, the wait channel is used instead.
func describeThread(dir string) string {
	read := func(file string) string {
		b, _ := os.ReadFile(filepath.Join(dir, file))
		return string(b)
	}
	_, state, _ := strings.Cut(read("status"), "State:")
	state, _, _ = strings.Cut(strings.TrimSpace(state), "\n")
	var frames []string
	for line := range strings.Lines(read("stack")) { // example line: [<0>] futex_wait+0xe9/0x240
		if _, frame, found := strings.Cut(strings.TrimSpace(line), "] "); found && len(frames) < maxKernelFrames {
			frame, _, _ = strings.Cut(frame, "+")
			frames = append(frames, frame)
		}
	}
	if at := read("wchan"); len(frames) == 0 && at != "" && at != "0" {
		frames = []string{at}
	}
	if len(frames) == 0 {
		return state
	}
	return state + " in " + strings.Join(frames, " < ")
}

// runPySpy returns the py-spy stack dump of process pid, without the header that contains the
// command line. It returns "" if py-spy is not installed or fails.
func runPySpy(ctx context.Context, pid int) string {
	for _, program := range pySpyPaths {
		if _, err := os.Stat(program); err != nil {
			continue
		}
		cmd := exec.CommandContext(ctx, program, "dump", "--nonblocking", "--pid", strconv.Itoa(pid))
		cmd.WaitDelay = stackWriteDelay
		var out []byte
		sandbox.WithOwnProc(func() { out, _ = cmd.Output() })
		if _, dump, found := strings.Cut(string(out[:min(len(out), maxPySpyBytes)]), "\nThread "); found {
			return "stack trace from py-spy:\nThread " + strings.TrimSpace(dump)
		}
	}
	return ""
}
