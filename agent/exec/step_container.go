package exec

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/cgroup"
	"llmos/agent/exec/container"
	"llmos/agent/exec/processsetup"
	"llmos/proto/taskconventions"
)

// This file starts containers inside a running task, for the steps of a Slurm job. The
// task's own sandbox can forbid mounts, so the containers have a second fork thread. That thread has
// the sandbox of a container job, and uses the task's cgroup.

// StepContainer describes a container that runs as part of a task. The agent has checked the mounts.
type StepContainer struct {
	ApptainerPath string   `json:"apptainer"`
	Image         string   `json:"image"`
	Mounts        []Mount  `json:"mounts"`
	Layer         string   `json:"layer"` // optional subdirectory of the task's temporary directory that receives changes
	Args          []string `json:"args"`  // for the llmos binary, which is the container's program

	Imported   *StepImage `json:"imported"`    // nil if Apptainer runs the image
	KeepsLayer bool       `json:"keeps_layer"` // a later container can use Layer
}

// RunStepContainer starts a container in the task in dir, and waits until the container exits or ctx
// is canceled. Canceling ctx ends a pull, but not a running container.
func RunStepContainer(ctx context.Context, dir string, c StepContainer) error {
	s, err := openExecSession(dir, ExecRequest{}, execWireRequest{Container: &c})
	if err != nil {
		return err
	}
	defer s.Close()
	defer context.AfterFunc(ctx, func() { s.conn.Close() })()
	result, err := s.readResponse()
	if err == nil && result.Error != "" {
		return errors.New(result.Error)
	}
	return err
}

// handleStepContainer serves a request of RunStepContainer.
func (s *shim) handleStepContainer(conn *net.UnixConn, c StepContainer) {
	writeExecResponse(conn, execWireResponse{Started: true})
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	failed := make(chan error, 1)
	go func() { failed <- s.runStepContainer(ctx, c) }() // can block on a hung mount
	gone := make(chan struct{})
	go watchHangup(conn, gone)
	select {
	case err := <-failed:
		response := execWireResponse{Ended: true}
		if err != nil {
			response.Error = err.Error()
		}
		writeExecResponse(conn, response)
	case <-gone:
	}
}

func (s *shim) runStepContainer(ctx context.Context, c StepContainer) error {
	spec := s.spec.forStepContainer(s.dir, c)
	if c.Imported != nil {
		return s.runImportedStep(ctx, spec, c)
	}
	access := taskFileAccess(s.dir, spec)
	l, startErr := newLaunchConfig(s.dir, spec, access, false)
	if startErr != nil {
		return startErr
	}
	l.apptainer.DefaultEnv = nil
	if c.Layer != "" {
		l.apptainer.Overlay = filepath.Join(TempDir(s.dir), c.Layer)
	}
	if !taskconventions.IsImageFile(c.Image) {
		if startErr := s.pullIfMissing(ctx, spec, l.credential); startErr != nil {
			return startErr
		}
	}
	return s.runStepProgram(&s.apptainerSteps, l)
}

// runStepProgram starts the program of a container, and waits for its exit.
func (s *shim) runStepProgram(thread *stepThread, l launchConfig) error {
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	defer r.Close()
	ended := make(chan unix.WaitStatus, 1)
	err = thread.start(s, l, w, ended)
	w.Close()
	l.image.close() // the container's processes keep the mounts
	if err != nil {
		return err
	}
	var stderr container.ApptainerStderr
	var copier sync.WaitGroup
	copier.Go(func() { _, _ = io.Copy(&stderr, r) })
	status := <-ended
	_ = r.SetReadDeadline(time.Now().Add(drainTimeout))
	copier.Wait()
	if status != 0 {
		return fmt.Errorf("the container failed on node %s: %s", s.spec.NodeName, stderr.LastLine())
	}
	return nil
}

// forStepContainer returns the spec of a container job with the task's user, limits and directories.
// The container gets none of the task's variables, so its program sees exactly those of the image.
func (spec Spec) forStepContainer(dir string, c StepContainer) Spec {
	program := processsetup.Getenv(spec.Env, programEnvVar)
	spec.Mounts = slices.Clone(c.Mounts)
	// The temporary directory has the sockets of the task and of the PMIx server.
	// A job can set TMPDIR, so the variable selects only the target.
	if temp := processsetup.Getenv(spec.Env, "TMPDIR"); temp != "" {
		spec.Mounts = append(spec.Mounts, Mount{Source: TempDir(dir), Target: temp})
	}
	for _, path := range []string{spec.Secrets.Dir, processsetup.Getenv(spec.Env, "LLMOS_API")} {
		if path != "" {
			spec.Mounts = append(spec.Mounts, Mount{Source: path, Target: path})
		}
	}
	spec.ApptainerPath = c.ApptainerPath
	spec.Image = c.Image
	spec.Command = append([]string{program}, c.Args...)
	spec.Env = []string{programEnvVar + "=" + program, "HOME=" + HomeDir(dir)}
	spec.Workdir = "/"
	spec.Inputs = InputMounts{Copies: spec.Inputs.Copies} // an upper layer belongs to one mount
	return spec
}

// stepThread is the fork thread of a task's step containers. The zero value is ready to use.
type stepThread struct {
	mu     sync.Mutex
	thread *forkThread
}

// start forks the program of l, and creates the thread if necessary.
func (t *stepThread) start(s *shim, l launchConfig, stderr *os.File, ended chan<- unix.WaitStatus) error {
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer null.Close()
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.thread == nil {
		f := newForkThread(func() *cgroup.Group { return s.tree.group })
		f.oomScore = oomScore(s.spec)
		f.leaveCgroup()
		f.call(func() {
			cgroup.SetThreadAffinity(l.cpus)
			err = l.sandbox.enter(l.credential)
		})
		if err != nil {
			close(f.done)
			return err
		}
		t.thread = f
	}
	s.pauseMu.RLock()
	defer s.pauseMu.RUnlock()
	return s.tree.startMember(ended, func() (int, error) { return t.thread.startExec(l, []*os.File{null, null, stderr}, false) })
}
