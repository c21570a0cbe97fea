package slurmnode

import (
	"encoding/gob"
	"errors"
	"fmt"
	"net"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"llmos/proto/slurm"
)

// This file is the program of a step's container. It starts the tasks that its node sends.

// containerInfo is the only message from a container on its control connection.
type containerInfo struct {
	Env        slurm.Env // the image's variables
	RuntimePID int
}

// containerTaskRequest is the first message on the connection of a task.
type containerTaskRequest struct {
	Spec    taskSpec // Dir is the step's directory on the host
	Workdir string   // the value of --container-workdir
}

// runtimeVariables are set by Apptainer and not by the image.
var runtimeVariables = []string{"PWD", "PS1", "PROMPT_COMMAND", "SHLVL", "USER_PATH", "TMPDIR"}

// runContainer starts tasks until the node closes the control connection.
func runContainer(socket string, hasNoRuntime bool) (int, error) {
	// The agent signals this process too, but the node forwards every signal to the right tasks.
	signal.Notify(make(chan os.Signal, 1), append(forwardedSignals, syscall.SIGTERM, syscall.SIGXCPU)...)
	var control *net.UnixConn
	err := withShortPath(socket, func(addr *net.UnixAddr) (err error) {
		control, err = net.DialUnix("unix", nil, addr)
		return err
	})
	if err != nil {
		return exitSetupFailed, err
	}
	env := slurm.ParseEnv(os.Environ()).Without(func(name string) bool { return slices.Contains(runtimeVariables, name) })
	info := containerInfo{Env: env, RuntimePID: os.Getppid()}
	if hasNoRuntime {
		info.RuntimePID = os.Getpid()
	}
	if err := gob.NewEncoder(control).Encode(info); err != nil {
		return exitSetupFailed, err
	}
	var tasks sync.WaitGroup
	defer tasks.Wait()
	for {
		fds := receiveDescriptors(control, 4)
		if fds == nil {
			return 0, nil
		}
		conn, err := connFromDescriptor(fds[3])
		if err != nil {
			return exitSetupFailed, err
		}
		var streams [3]*os.File
		for i := range streams {
			streams[i] = os.NewFile(uintptr(fds[i]), "stream")
		}
		tasks.Go(func() { serveTask(conn, streams) })
	}
}

// receiveDescriptors returns the next count descriptors, or nil if the connection is closed.
func receiveDescriptors(c *net.UnixConn, count int) []int {
	control := make([]byte, unix.CmsgSpace(4*count))
	_, n, _, _, err := c.ReadMsgUnix(make([]byte, 1), control)
	if err != nil {
		return nil
	}
	messages, err := unix.ParseSocketControlMessage(control[:n])
	if err != nil || len(messages) != 1 {
		return nil
	}
	fds, err := unix.ParseUnixRights(&messages[0])
	if err != nil || len(fds) != count {
		return nil
	}
	return fds
}

// serveTask runs one task until the node closes the task's connection.
func serveTask(c *conn, streams [3]*os.File) {
	defer c.close()
	t, err := startRequestedTask(c, streams)
	closeAll(streams[:])
	if err != nil {
		failure := &message{Kind: kindFailed, Text: err.Error()}
		if cause, ok := errors.AsType[*execError](err); ok {
			failure.Number = int(cause.Errno)
		}
		_ = c.send(failure)
		return
	}
	_ = c.send(&message{Kind: kindAccepted})
	var waiting sync.WaitGroup
	waiting.Go(func() { _ = c.send(&message{Kind: kindExited, Exit: t.wait()}) })
	for m, err := c.receive(); err == nil; m, err = c.receive() {
		if m.Kind == kindStop {
			t.stop(m.Grace)
		} else {
			t.signal(syscall.Signal(m.Number))
		}
	}
	t.signalGroup(syscall.SIGKILL)
	waiting.Wait()
	t.cleanUp()
}

func startRequestedTask(c *conn, streams [3]*os.File) (*localTask, error) {
	var req containerTaskRequest
	if err := c.decoder.Decode(&req); err != nil {
		return nil, err
	}
	dir := imageWorkdir()
	if dir == "/" && isDir(req.Spec.Dir) {
		dir = req.Spec.Dir
	}
	req.Spec.Dir = resolvePath(dir, req.Workdir)
	if !isDir(req.Spec.Dir) {
		return nil, fmt.Errorf("--container-workdir: %s does not exist in the container; add it to --container-mounts", req.Spec.Dir)
	}
	return startLocalTask(req.Spec, streams)
}

// imageWorkdir returns the working directory that Enroot has recorded in the image, or "/".
func imageWorkdir() string {
	script, _ := os.ReadFile("/etc/rc")
	for line := range strings.Lines(string(script)) {
		if rest, found := strings.CutPrefix(line, `cd "/`); found {
			dir, _, _ := strings.Cut(rest, `"`)
			return "/" + dir
		}
	}
	return "/"
}
