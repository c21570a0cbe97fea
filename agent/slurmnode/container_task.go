package slurmnode

import (
	"cmp"
	"encoding/gob"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"llmos/proto/slurm"
)

// This file is the node's side of a task in a container. container_init.go is the other side.

// driverLibraries is the directory in which Apptainer mounts the libraries of the GPU driver.
const driverLibraries = "/.singularity.d/libs"

// containerEnv returns the environment of a task in a container, given its environment on the host.
func (e *nodeEnv) containerEnv(spec *slurm.Container, host, image slurm.Env) slurm.Env {
	image = image.Without(func(name string) bool { return isNodeVariable(name) || name == "HOME" && spec.MountHome })
	image = image.Without(e.isSecret)
	if image["LD_LIBRARY_PATH"] == driverLibraries { // the image itself does not set the variable
		delete(image, "LD_LIBRARY_PATH")
	}
	env := spec.Env(host, image)
	e.addPythonDir(env)
	if !slices.Contains(filepath.SplitList(env["LD_LIBRARY_PATH"]), driverLibraries) {
		env["LD_LIBRARY_PATH"] = strings.TrimPrefix(env["LD_LIBRARY_PATH"]+":"+driverLibraries, ":")
	}
	if links := e.fixed[EnvLinks]; !slices.Contains(filepath.SplitList(env["PATH"]), links) {
		env["PATH"] = links + ":" + env["PATH"]
	}
	return env
}

// containerTask is a task that the program of a container has started.
type containerTask struct{ conn *conn }

// startTask starts a task in the container. It passes the streams and a new connection for the task.
func (c *container) startTask(req containerTaskRequest, streams [3]*os.File) (task, error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	rights := unix.UnixRights(int(streams[0].Fd()), int(streams[1].Fd()), int(streams[2].Fd()), pair[1])
	_, _, sendErr := c.control.WriteMsgUnix([]byte{0}, rights, nil)
	unix.Close(pair[1])
	conn, err := connFromDescriptor(pair[0])
	if err != nil {
		return nil, err
	}
	_ = conn.send(&req) // receive reports a broken connection
	m, err := conn.receive()
	switch {
	case err != nil:
		err = fmt.Errorf("the step's container has exited: %w", cmp.Or(sendErr, err))
	case m.Kind == kindAccepted:
		return containerTask{conn}, nil
	case m.Number != 0:
		err = &execError{req.Spec.Command[0], syscall.Errno(m.Number)}
	default:
		err = errors.New(m.Text)
	}
	conn.close()
	return nil, err
}

// connFromDescriptor returns a connection that takes over a socket.
func connFromDescriptor(fd int) (*conn, error) {
	file := os.NewFile(uintptr(fd), "task")
	defer file.Close()
	raw, err := net.FileConn(file)
	if err != nil {
		return nil, err
	}
	return &conn{raw: raw, decoder: gob.NewDecoder(raw), encoder: gob.NewEncoder(raw)}, nil
}

func (t containerTask) signal(sig syscall.Signal) {
	_ = t.conn.send(&message{Kind: kindSignal, Number: int(sig)})
}

func (t containerTask) stop(grace time.Duration) {
	_ = t.conn.send(&message{Kind: kindStop, Grace: grace})
}

func (t containerTask) wait() exit {
	m, err := t.conn.receive()
	if err != nil {
		return exit{Signal: int(syscall.SIGKILL)}
	}
	return m.Exit
}

func (t containerTask) cleanUp() { t.conn.close() }
