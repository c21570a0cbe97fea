package slurmnode

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"

	"github.com/creack/pty"
	"golang.org/x/sys/unix"

	"llmos/proto/slurm"
)

// flushTimeout limits the wait for a client to read the last messages of a launch.
const flushTimeout = 5 * time.Second

// launch is the part of a step that runs on this node.
type launch struct {
	*launchRequest
	conn  *conn
	env   *nodeEnv
	ranks *mpiRanks // nil unless the launch awaits MPI ranks

	tasks   sync.WaitGroup // until the processes have exited
	copiers sync.WaitGroup // until the output is sent
	pipes   []*outputPipe
	inputs  []*os.File
	files   map[string]*os.File // output files, by path

	mu         sync.Mutex
	processes  []*os.Process
	terminal   *os.File
	terminated bool           // the tasks have received SIGTERM
	early      syscall.Signal // SIGTERM or SIGKILL that arrived before the tasks started
}

// serveLaunch runs the tasks of a request, and returns after the client has their output.
func (n *node) serveLaunch(c *conn, req *launchRequest) error {
	l := &launch{launchRequest: req, conn: c, env: n.env, files: map[string]*os.File{}}
	if info, err := os.Stat(req.Dir); err != nil || !info.IsDir() {
		return fmt.Errorf("the working directory %s does not exist on node %s; use --chdir with a shared directory", req.Dir, req.Host)
	}
	if req.AwaitsMPIRanks {
		l.ranks = newMPIRanks(len(req.Node.Tasks))
		defer close(l.ranks.ended)
	}
	if err := n.register(l); err != nil {
		return err
	}
	defer n.unregister(l)
	input, disconnected := make(chan []byte, 1), make(chan struct{})
	go l.receiveUntilClosed(input, disconnected)
	_ = c.send(&message{Kind: kindAccepted})
	l.start(l.ranks.await())
	go l.writeInput(input)
	l.tasks.Wait()
	l.cleanUp()
	_ = c.send(&message{Kind: kindDone})
	select { // closing first could discard the messages that the client has not read
	case <-disconnected:
	case <-time.After(flushTimeout):
	}
	return nil
}

// receiveUntilClosed handles the client's messages, and kills the tasks when the client disconnects.
func (l *launch) receiveUntilClosed(input chan<- []byte, disconnected chan<- struct{}) {
	defer close(disconnected)
	defer close(input)
	for {
		m, err := l.conn.receive()
		if err != nil {
			l.mu.Lock()
			stopping := l.terminated
			l.mu.Unlock()
			if stopping { // the tasks keep their grace period
				time.AfterFunc(killWait, func() { l.signal(syscall.SIGKILL) })
			} else {
				l.signal(syscall.SIGKILL)
			}
			return
		}
		switch m.Kind {
		case kindInput:
			input <- m.Data // never blocks, because the client waits for kindInputRead
		case kindSignal:
			l.signal(syscall.Signal(m.Number))
		case kindResize:
			l.resize(m.Size)
		case kindNoMPI:
			l.ranks.giveUp()
		}
	}
}

func (l *launch) signal(sig syscall.Signal) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if sig == syscall.SIGTERM && l.terminated {
		return
	}
	if sig == syscall.SIGTERM || sig == syscall.SIGKILL {
		l.terminated, l.early = l.terminated || sig == syscall.SIGTERM, sig
		l.ranks.giveUp()
	}
	var leaders []int
	for _, p := range l.processes {
		leaders = append(leaders, p.Pid)
	}
	if len(leaders) > 0 {
		signalTrees(leaders, sig)
	}
}

func (l *launch) resize(size windowSize) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.terminal == nil {
		return
	}
	if raw, err := l.terminal.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			_ = unix.IoctlSetWinsize(int(fd), unix.TIOCSWINSZ, &unix.Winsize{Row: uint16(size.Rows), Col: uint16(size.Columns)})
		})
	}
}

// start starts all tasks. mpiEnv holds additional variables by task ID.
func (l *launch) start(mpiEnv map[int]slurm.Env) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for local, id := range l.Node.Tasks {
		env := l.env.build(l.Node.TaskGPUs[local], l.Env, slurm.TaskEnv(l.Host, l.NodeID, l.Node, local), mpiEnv[id], slurm.Env{EnvJob: l.Rank0})
		if gpus := l.Node.TaskGPUs[local]; len(gpus) > 0 {
			env["SLURM_STEP_GPUS"] = joinNumbers(gpus)
		}
		cmd, early := newCommand(l.Command, l.Dir, env), l.early
		var err error
		if early == 0 {
			withUmask(l.Umask, func() { err = l.startTask(cmd, id, env) })
		}
		if cmd.Process != nil {
			l.processes = append(l.processes, cmd.Process)
		}
		l.tasks.Go(func() {
			result := exit{Signal: int(early)}
			if cmd.Process != nil {
				result = waitForExit(cmd.Process)
			} else if err != nil {
				result = l.reportStartError(id, err)
			}
			_ = l.conn.send(&message{Kind: kindExited, Task: id, Exit: result})
		})
	}
}

// reportStartError sends the error to the client. Like Slurm, it uses errno as the exit code.
func (l *launch) reportStartError(id int, err error) exit {
	code, text := syscall.Errno(1), err.Error()
	if failed := new(os.PathError); errors.As(err, &failed) && errors.As(err, &code) && failed.Op == "fork/exec" {
		text = fmt.Sprintf("execve(): %s: %s", l.Command[0], capitalize(code.Error()))
	}
	_ = l.conn.send(&message{Kind: kindStderr, Task: id, Data: fmt.Appendf(nil, "slurmstepd: error: %s\n", slurm.Printable(text))})
	return exit{Code: int(code)}
}

func capitalize(text string) string { return string(bytes.ToUpper([]byte(text[:1]))) + text[1:] }

// startTask connects the streams of a task and starts it.
func (l *launch) startTask(cmd *exec.Cmd, id int, env slurm.Env) error {
	if l.Terminal != nil && id == 0 {
		return l.startInTerminal(cmd)
	}
	if l.Terminal != nil {
		return cmd.Start()
	}
	var childEnds []*os.File
	defer func() {
		for _, f := range childEnds {
			_ = f.Close()
		}
	}()
	switch {
	case l.Input != "":
		f, err := os.Open(resolvePath(l.Dir, slurm.FileName(l.Input, env)))
		if err != nil {
			return err
		}
		cmd.Stdin, childEnds = f, append(childEnds, f)
	case l.InputTask == allTasks || l.InputTask == id:
		r, w, err := os.Pipe()
		if err != nil {
			return err
		}
		cmd.Stdin, childEnds, l.inputs = r, append(childEnds, r), append(l.inputs, w)
	}
	for _, s := range []struct {
		pattern string
		kind    messageKind
		into    *io.Writer
	}{{l.Output, kindStdout, &cmd.Stdout}, {l.Error, kindStderr, &cmd.Stderr}} {
		if s.pattern != "" {
			f, err := l.openOutput(resolvePath(l.Dir, slurm.FileName(s.pattern, env)))
			if err != nil {
				return err
			}
			*s.into = f
			continue
		}
		r, w, err := os.Pipe()
		if err != nil {
			return err
		}
		*s.into, childEnds = w, append(childEnds, w)
		l.startCopier(r, s.kind, id)
	}
	return cmd.Start()
}

func (l *launch) openOutput(path string) (f *os.File, err error) {
	if f = l.files[path]; f == nil {
		if f, err = createOutput(path, l.Append); err == nil {
			l.files[path] = f
		}
	}
	return f, err
}

func (l *launch) startInTerminal(cmd *exec.Cmd) error {
	cmd.SysProcAttr = nil
	blocking, err := pty.StartWithSize(cmd, &pty.Winsize{Rows: uint16(l.Terminal.Rows), Cols: uint16(l.Terminal.Columns)})
	if err != nil {
		return err
	}
	defer blocking.Close()
	// outputPipe needs a file with deadlines.
	fd, err := unix.FcntlInt(blocking.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return err
	}
	_ = unix.SetNonblock(fd, true)
	l.terminal = os.NewFile(uintptr(fd), "terminal")
	l.inputs = append(l.inputs, l.terminal)
	l.startCopier(l.terminal, kindStdout, 0)
	return nil
}

// startCopier sends the content of f to the client, in whole lines unless the launch is unbuffered.
func (l *launch) startCopier(f *os.File, kind messageKind, id int) {
	pipe := &outputPipe{file: f}
	l.pipes = append(l.pipes, pipe)
	l.copiers.Go(func() {
		defer f.Close()
		buf, filled := make([]byte, chunkBytes), 0
		for {
			n, err := pipe.Read(buf[filled:])
			filled += n
			end := bytes.LastIndexByte(buf[:filled], '\n') + 1
			if l.Unbuffered || err != nil || end == 0 && filled == len(buf) {
				end = filled
			}
			if end > 0 { // without a client, the output is discarded so that the task can finish
				_ = l.conn.send(&message{Kind: kind, Task: id, Data: buf[:end]})
			}
			if filled = copy(buf, buf[end:filled]); err != nil {
				return
			}
		}
	})
}

// writeInput copies each chunk from the client to all tasks that read the input.
func (l *launch) writeInput(input <-chan []byte) {
	for data := range input {
		for _, f := range l.inputs {
			if len(data) > 0 {
				_, _ = f.Write(data) // fails if the task has exited
			} else if f != l.terminal {
				_ = f.Close()
			} else {
				_, _ = f.Write([]byte{4}) // Ctrl-D
			}
		}
		_ = l.conn.send(&message{Kind: kindInputRead})
	}
}

// cleanUp ends the processes that the tasks have left behind, and sends the remaining output.
func (l *launch) cleanUp() {
	l.mu.Lock()
	for _, p := range l.processes {
		killAndReap(p)
	}
	l.processes = nil
	l.mu.Unlock()
	for _, p := range l.pipes {
		p.drain()
	}
	l.copiers.Wait()
	for _, f := range l.inputs {
		_ = f.Close()
	}
	for _, f := range l.files {
		_ = f.Close()
	}
}
