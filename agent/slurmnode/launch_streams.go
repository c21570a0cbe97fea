package slurmnode

import (
	"bytes"
	"os"

	"github.com/creack/pty"
	"golang.org/x/sys/unix"

	"llmos/proto/slurm"
)

// openStreams opens the standard streams of a task. The caller must close them, even after an error.
func (l *launch) openStreams(id int, env slurm.Env) (streams [3]*os.File, err error) {
	if l.Terminal != nil {
		f, err := l.openTerminal(id)
		return [3]*os.File{f, f, f}, err
	}
	if streams[0], err = l.openInput(id, env); err != nil {
		return streams, err
	}
	if streams[1], err = l.openOutput(l.Output, kindStdout, id, env); err != nil {
		return streams, err
	}
	streams[2], err = l.openOutput(l.Error, kindStderr, id, env)
	return streams, err
}

func (l *launch) openInput(id int, env slurm.Env) (*os.File, error) {
	if l.Input != "" {
		return os.Open(resolvePath(l.Dir, slurm.FileName(l.Input, env)))
	}
	if l.InputTask != allTasks && l.InputTask != id {
		return os.Open(os.DevNull)
	}
	r, w, err := os.Pipe()
	if err == nil {
		l.inputs = append(l.inputs, w)
	}
	return r, err
}

// openOutput opens the file that pattern names, or without a pattern a pipe to the client.
func (l *launch) openOutput(pattern string, kind messageKind, id int, env slurm.Env) (*os.File, error) {
	if pattern != "" {
		path := resolvePath(l.Dir, slurm.FileName(pattern, env))
		keep := l.Append || l.created[path]
		l.created[path] = true
		return createOutput(path, keep)
	}
	r, w, err := os.Pipe()
	if err == nil {
		l.startCopier(r, kind, id)
	}
	return w, err
}

// openTerminal returns a new terminal for task 0, and the null device for the other tasks.
func (l *launch) openTerminal(id int) (*os.File, error) {
	if id != 0 {
		return os.OpenFile(os.DevNull, os.O_RDWR, 0)
	}
	blocking, terminal, err := pty.Open()
	if err != nil {
		return nil, err
	}
	defer blocking.Close()
	if err := pty.Setsize(blocking, &pty.Winsize{Rows: uint16(l.Terminal.Rows), Cols: uint16(l.Terminal.Columns)}); err != nil {
		return terminal, err
	}
	// outputPipe needs a file with deadlines.
	fd, err := unix.FcntlInt(blocking.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return terminal, err
	}
	_ = unix.SetNonblock(fd, true)
	l.terminal = os.NewFile(uintptr(fd), "terminal")
	l.inputs = append(l.inputs, l.terminal)
	l.startCopier(l.terminal, kindStdout, 0)
	return terminal, nil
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
