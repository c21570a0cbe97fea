package slurmnode

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strconv"
	"sync"
	"syscall"

	"golang.org/x/term"

	"llmos/proto/slurm"
)

// stepStreams connects srun's streams, or the files in its options, to the tasks of a step.
type stepStreams struct {
	input           io.Reader // nil if no task reads from srun
	terminal        *os.File  // nil without --pty
	restoreTerminal func()
	files           []*os.File
	labelWidth      int // 0 without --label

	mu             sync.Mutex
	stdout, stderr *taskOutput

	inputMu  sync.Mutex
	unread   map[int]bool // nodes that have not confirmed the last chunk of input
	ended    map[int]bool // nodes that need no more input
	progress chan struct{}
}

// taskOutput is the destination of one stream of all tasks.
type taskOutput struct {
	io.Writer
	task    int  // the task that wrote last
	midLine bool // the last write did not end its line
}

// openStreams opens the files that srun itself uses, and sets the patterns of the other files in req.
func openStreams(conf *StepConfig, tasks int, req *launchRequest) (s *stepStreams, err error) {
	s = &stepStreams{stdout: &taskOutput{Writer: conf.Stdout}, stderr: &taskOutput{Writer: conf.Stderr}, restoreTerminal: func() {},
		unread: map[int]bool{}, ended: map[int]bool{}, progress: make(chan struct{}, 1)}
	v := conf.Options
	req.Append, req.Unbuffered = slurm.Appends(v), v.Has("unbuffered", "pty")
	if v.Has("label") {
		s.labelWidth = len(strconv.Itoa(tasks - 1))
	}
	if err := s.openInput(conf, req); err != nil {
		return nil, err
	}
	if v.Has("output") {
		if s.stdout, err = s.openOutput(v["output"], req, &req.Output); err != nil {
			return nil, err
		}
		s.stderr, req.Error = s.stdout, req.Output
	}
	if v.Has("error") && v["error"] != v["output"] {
		req.Error = ""
		if s.stderr, err = s.openOutput(v["error"], req, &req.Error); err != nil {
			return nil, err
		}
	}
	return s, nil
}

func (s *stepStreams) openInput(conf *StepConfig, req *launchRequest) error {
	source := cmp.Or(conf.Options["input"], "all")
	task, notNumber := strconv.Atoi(source)
	switch {
	case conf.Options.Has("pty") && term.IsTerminal(int(conf.Stdin.Fd())):
		previous, err := term.MakeRaw(int(conf.Stdin.Fd()))
		if err != nil {
			return fmt.Errorf("cannot configure the terminal: %w", err)
		}
		s.input, s.terminal, s.restoreTerminal = conf.Stdin, conf.Stdin, func() { _ = term.Restore(int(conf.Stdin.Fd()), previous) }
		size := s.windowSize()
		req.Terminal = &size
	case source == "none":
		req.InputTask = noTask
	case source == "all":
		s.input, req.InputTask = conf.Stdin, allTasks
	case notNumber == nil:
		s.input, req.InputTask = conf.Stdin, task
	case slurm.IsPerNodePattern(source):
		req.Input = source
	default:
		f, err := os.Open(resolvePath(req.Dir, slurm.FileName(source, req.Env)))
		if err != nil {
			return fmt.Errorf("cannot open the step's input: %w", err)
		}
		s.input, s.files, req.InputTask = f, append(s.files, f), allTasks
	}
	return nil
}

// openOutput opens a file that all tasks share. It stores any other pattern in remote.
func (s *stepStreams) openOutput(pattern string, req *launchRequest, remote *string) (*taskOutput, error) {
	if slurm.IsPerNodePattern(pattern) {
		*remote = pattern
		return s.stderr, nil // receives only errors from the start of a task
	}
	if pattern == "none" {
		return &taskOutput{Writer: io.Discard}, nil
	}
	f, err := createOutput(resolvePath(req.Dir, slurm.FileName(pattern, req.Env)), req.Append)
	if err != nil {
		return nil, fmt.Errorf("cannot open the step's output: %w", err)
	}
	s.files = append(s.files, f)
	return &taskOutput{Writer: f}, nil
}

func (s *stepStreams) close() {
	s.restoreTerminal()
	for _, f := range s.files {
		_ = f.Close()
	}
}

func (s *stepStreams) windowSize() (size windowSize) {
	if s.terminal != nil {
		size.Columns, size.Rows, _ = term.GetSize(int(s.terminal.Fd()))
	}
	return size
}

// write writes the output of a task.
func (s *stepStreams) write(m message) {
	s.mu.Lock()
	defer s.mu.Unlock()
	out, data := s.stdout, m.Data
	if m.Kind == kindStderr {
		out = s.stderr
	}
	if s.labelWidth > 0 {
		data = out.label(m.Task, s.labelWidth, data)
	}
	_, _ = out.Write(data) // a broken pipe ends srun, and with it the step
}

// label starts each line of data with the task's ID.
func (o *taskOutput) label(task, width int, data []byte) (labelled []byte) {
	if o.midLine && o.task != task {
		labelled, o.midLine = append(labelled, '\n'), false
	}
	for line := range bytes.Lines(data) {
		if !o.midLine {
			labelled = fmt.Appendf(labelled, "%*d: ", width, task)
		}
		labelled, o.task, o.midLine = append(labelled, line...), task, line[len(line)-1] != '\n'
	}
	return labelled
}

// inputRead records that a node has read the last chunk, or has ended.
func (s *stepStreams) inputRead(node int, ended bool) {
	s.inputMu.Lock()
	defer s.inputMu.Unlock()
	delete(s.unread, node)
	s.ended[node] = ended
	select {
	case s.progress <- struct{}{}:
	default:
	}
}

// sendInput sends the input to the nodes one chunk at a time, so that signals never wait behind it.
func (s *stepStreams) sendInput(nodes []*conn, done <-chan struct{}) {
	if s.input == nil {
		return
	}
	signal.Ignore(syscall.SIGTTIN) // in the background, a read from the terminal fails instead of stopping srun
	for buf, n := make([]byte, chunkBytes), 1; n > 0; {
		n, _ = s.input.Read(buf)
		for i, node := range nodes {
			s.inputMu.Lock()
			wanted := !s.ended[i]
			if wanted {
				s.unread[i] = true
			}
			s.inputMu.Unlock()
			if wanted {
				_ = node.send(&message{Kind: kindInput, Data: buf[:n]})
			}
		}
		for s.hasUnreadInput() {
			select {
			case <-s.progress:
			case <-done:
				return
			}
		}
	}
}

func (s *stepStreams) hasUnreadInput() bool {
	s.inputMu.Lock()
	defer s.inputMu.Unlock()
	return len(s.unread) > 0
}
