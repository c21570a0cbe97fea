package exec

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"time"

	"github.com/creack/pty"
	"golang.org/x/sys/unix"

	"llmos/agent/exec/processsetup"
)

// ExecRequest describes a command to run inside a running task.
type ExecRequest struct {
	Command    []string  // argv
	Env        []string  // NAME=value pairs added to the task's environment
	Terminal   bool      // allocate a pseudo-terminal
	Rows, Cols uint16    // terminal size; 24 by 80 if either is 0
	Deadline   time.Time // deadline for I/O with the shim; zero means none
}

// ErrNoTask means that no task is running in the directory.
var ErrNoTask = errors.New("the task is not running")

// ExecSession is the agent's handle to a command that runs inside a task. The caller may use each
// of Stdin, Stdout and Stderr from one goroutine. Close terminates the command.
type ExecSession struct {
	Stdin         io.WriteCloser // see CloseStdin
	Stdout        io.Reader
	Stderr        io.Reader // nil if the command has a terminal
	conn          *net.UnixConn
	master        *os.File // pseudo-terminal master; nil without a terminal
	files         []*os.File
	signaledCount int // for a signal request, the number of processes signaled
}

// StartInTask starts a command inside the task in dir. If the command cannot be started,
// StartErrorCode extracts an exit code from the error.
func StartInTask(dir string, b ExecRequest) (*ExecSession, error) {
	return openExecSession(dir, b, execWireRequest{Command: b.Command, Env: b.Env, Terminal: b.Terminal})
}

func openExecSession(dir string, b ExecRequest, what execWireRequest) (*ExecSession, error) {
	conn, err := dialUnixInDir(dir, "unixpacket", execSocketFile)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ECONNREFUSED) {
		return nil, ErrNoTask
	}
	if err != nil {
		return nil, fmt.Errorf("cannot connect to the task's shim process: %w", err)
	}
	_ = conn.SetDeadline(b.Deadline)
	s := &ExecSession{conn: conn}
	childEnds, err := s.openStdio(dir, b)
	if err == nil {
		err = s.sendRequest(what, childEnds)
	}
	for _, f := range childEnds {
		f.Close()
	}
	if err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

// openStdio creates the pipes or terminal for the command and returns the command's ends.
func (s *ExecSession) openStdio(dir string, b ExecRequest) (childEnds []*os.File, err error) {
	if !b.Terminal {
		return s.openPipes()
	}
	var spec Spec
	if _, err := readJSON(dir, specFile, &spec); err != nil {
		return nil, err
	}
	open := pty.Open
	if spec.Imported != nil {
		open = func() (master, terminal *os.File, err error) { return openImageTerminal(dir) }
	}
	master, terminal, err := open()
	if err != nil {
		return nil, fmt.Errorf("open a terminal: %w", err)
	}
	s.master, s.files = master, []*os.File{master}
	s.Stdin, s.Stdout = master, master
	childEnds = []*os.File{terminal}
	if b.Rows == 0 || b.Cols == 0 {
		b.Rows, b.Cols = 24, 80
	}
	if err := s.Resize(b.Rows, b.Cols); err != nil {
		return childEnds, err
	}
	return childEnds, chownTerminal(spec, terminal)
}

// chownTerminal makes the task's user the owner of the terminal, as login(1) does.
func chownTerminal(spec Spec, terminal *os.File) error {
	if spec.Account == nil { // an older agent started the task
		spec.Account = processsetup.ResolveAccount(spec.User, spec.NodeName)
	}
	credential, startErr := taskCredential(spec)
	if startErr != nil {
		return startErr
	}
	if credential == nil {
		return nil
	}
	if err := terminal.Chown(int(credential.Uid), int(credential.Gid)); err != nil {
		return fmt.Errorf("cannot make user %s the owner of the terminal: %w", spec.User, err)
	}
	return nil
}

func (s *ExecSession) openPipes() (childEnds []*os.File, err error) {
	var ends [6]*os.File
	for i := 0; i < len(ends); i += 2 {
		if ends[i], ends[i+1], err = os.Pipe(); err != nil {
			return childEnds, fmt.Errorf("open a pipe: %w", err)
		}
		if i == 0 { // the command reads stdin and writes stdout and stderr
			childEnds, s.files = append(childEnds, ends[0]), append(s.files, ends[1])
			continue
		}
		childEnds, s.files = append(childEnds, ends[i+1]), append(s.files, ends[i])
	}
	s.Stdin, s.Stdout, s.Stderr = s.files[0], s.files[1], s.files[2]
	return childEnds, nil
}

// sendRequest sends the request and file descriptors to the shim, and waits for the first response.
func (s *ExecSession) sendRequest(request execWireRequest, childEnds []*os.File) error {
	line, err := json.Marshal(request)
	if err != nil {
		return err
	}
	if len(line) > maxExecRequestBytes {
		return &startError{code: exitNotExecutable, reason: "the command is longer than 1 MiB"}
	}
	fds := []int{int(childEnds[0].Fd()), int(childEnds[0].Fd()), int(childEnds[0].Fd())}
	if len(childEnds) == 3 {
		fds = []int{int(childEnds[0].Fd()), int(childEnds[1].Fd()), int(childEnds[2].Fd())}
	}
	if _, _, err := s.conn.WriteMsgUnix(line, unix.UnixRights(fds...), nil); err != nil {
		return fmt.Errorf("cannot send the command to the task's shim process: %w", err)
	}
	a, err := s.readResponse()
	if err != nil {
		return err
	}
	if a.Error != "" {
		return &startError{code: a.Code, reason: a.Error}
	}
	s.signaledCount = a.Code
	return nil
}

func (s *ExecSession) readResponse() (a execWireResponse, err error) {
	buf := make([]byte, maxStatusBytes)
	n, err := s.conn.Read(buf)
	if err == nil && n == 0 {
		err = io.EOF
	}
	if err != nil {
		return a, fmt.Errorf("%w: the task's shim process has exited", ErrNoTask)
	}
	return a, json.Unmarshal(buf[:n], &a)
}

// endOfTransmission is Ctrl-D. At the start of a line, a terminal treats the character as end of
// input.
const endOfTransmission = 4

// CloseStdin signals end of input to the command.
func (s *ExecSession) CloseStdin() error {
	if s.master == nil {
		return s.Stdin.Close()
	}
	_, err := s.master.Write([]byte{endOfTransmission})
	return err
}

// Resize changes the size of the command's terminal. It does nothing if the command has no
// terminal.
func (s *ExecSession) Resize(rows, cols uint16) error {
	if s.master == nil {
		return nil
	}
	return pty.Setsize(s.master, &pty.Winsize{Rows: rows, Cols: cols})
}

// Wait waits for the command to exit and returns the exit code, which is 128+n for signal n. Output
// may remain unread when Wait returns. An error other than ErrNoTask means that the shim lost
// contact with the command while the task keeps running.
func (s *ExecSession) Wait() (code int, err error) {
	a, err := s.readResponse()
	if err == nil && a.Error != "" {
		err = errors.New(a.Error)
	}
	return a.Code, err
}

// Close releases the session. A command that is still running is terminated as by a terminal
// hangup.
func (s *ExecSession) Close() {
	s.conn.Close()
	for _, f := range s.files {
		f.Close()
	}
}

// StartErrorCode returns the exit code of an error from starting a command. If err carries no exit
// code, ok is false.
func StartErrorCode(err error) (code int, ok bool) {
	if startErr, ok := errors.AsType[*startError](err); ok {
		return startErr.code, true
	}
	return 0, false
}
