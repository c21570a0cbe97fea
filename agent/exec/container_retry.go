package exec

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/container"
	"llmos/agent/exec/docker"
	"llmos/agent/exec/starterror"
	"llmos/proto/util/backoff"
)

// This file handles outages of the container runtime and the registry. Before the container starts,
// the shim retries for a limited time. After the start, the shim distinguishes an exit caused by
// the runtime from the program's own exit.

// runtimeRestartTimeout is how long the shim retries reading the exit code after the container's
// first process has exited.
const runtimeRestartTimeout = 10 * time.Minute

// errNoRuntimeSocket means that no container runtime socket exists on this node. The error is
// transient, because a runtime may remove the socket while restarting.
var errNoRuntimeSocket = starterror.Wrap(starterror.Runtime, true, errors.New("the container runtime socket does not exist"))

// retryTransient calls attempt and retries while the error is transient. Between attempts, the
// task's status reports the cause as the wait reason.
func (t *containerTask) retryTransient(ctx context.Context, attempt func() error) error {
	s := t.shim
	message := ""
	return starterror.Retry(ctx, time.Duration(s.spec.RetryTimeoutMS)*time.Millisecond, func(v starterror.Class, timeout time.Duration) {
		waits := ""
		if timeout > 0 {
			waits = "waiting for " + s.spec.describeFaultSource(v) + ", which is not responding"
		}
		if waits != message && waits != "" {
			s.logNotice(fmt.Sprintf("%s; retrying for up to %s", waits, timeout))
		}
		message = waits
		s.status.update(true, func(st *Status) { st.WaitReason = waits })
	}, attempt)
}

// describeFaultSource names the registry or runtime that caused an error of class v.
func (spec Spec) describeFaultSource(v starterror.Class) string {
	if v.Source == starterror.Registry {
		return "registry " + docker.RegistryHost(spec.Image)
	}
	return "the container runtime on node " + spec.NodeName
}

// connectRuntime connects to the container runtime.
func (t *containerTask) connectRuntime(ctx context.Context) *startError {
	spec := t.shim.spec
	err := t.retryTransient(ctx, func() error {
		socket := docker.FindSocket(spec.RuntimeSocket)
		if socket == "" {
			return errNoRuntimeSocket
		}
		timed, cancel := context.WithTimeout(ctx, runtimeCallTimeout)
		defer cancel()
		e, err := docker.DialCached(timed, socket, spec.runtimeCacheFile())
		t.client = e
		return err
	})
	if errors.Is(err, errNoRuntimeSocket) {
		startErr := newStartError(ExitCannotStart, "node %s has no container runtime: no socket was found at %s (start Docker or Podman, or select the socket with llmos agent --engine)",
			spec.NodeName, docker.DescribeSocketCandidates(spec.RuntimeSocket))
		startErr.blameless = true
		return startErr
	}
	if err != nil {
		return newStartError(ExitCannotStart, "cannot use the container runtime on node %s: %v", spec.NodeName, starterror.Wrap(starterror.Runtime, false, err))
	}
	if t.client.Version().Kind == "docker" { // Podman containers do not depend on a daemon
		t.monitor = t.client.MonitorDaemon()
	}
	return nil
}

// runtimeCacheFile returns the path of the file in which shims cache the runtime's version
// information. The file is next to the image store directory. The result is empty if there is no
// image store.
func (spec Spec) runtimeCacheFile() string {
	if spec.ImageStoreDir == "" {
		return ""
	}
	return filepath.Join(filepath.Dir(spec.ImageStoreDir), "engine.json")
}

// createWithRetry creates the container, retrying transient errors. Each retry first removes the
// task's containers, because a request whose response was lost may have succeeded.
func (t *containerTask) createWithRetry(ctx context.Context, config docker.ContainerConfig) error {
	again := false
	return t.retryTransient(ctx, func() (err error) {
		if again {
			if _, err := removeContainersByLabel(ctx, t.client, taskDirLabel, t.shim.dir, nil); err != nil {
				return err
			}
		}
		again = true
		t.id, err = t.client.Create(ctx, "llmos-"+t.shim.spec.NodeID+"-"+t.shim.spec.TaskID, config)
		return err
	})
}

// startContainer starts the container and returns the output stream.
func (t *containerTask) startContainer(ctx context.Context) (output *docker.Stream, err error) {
	if t.shim.spec.Gang == "" {
		return t.attachAndStart(ctx)
	}
	err = container.StartGangMember(ctx, t.client, t.shim.spec.gangContainerName(), func() error { output, err = t.attachAndStart(ctx); return err }, func() error {
		if startErr := t.recreateContainer(ctx); startErr != nil {
			return startErr
		}
		return nil
	})
	return output, err
}

// attachAndStart attaches to the container's output and starts the container. The start is never
// retried: if the response is lost, the program may already have run, so the container is removed
// instead.
func (t *containerTask) attachAndStart(ctx context.Context) (output *docker.Stream, err error) {
	err = t.retryTransient(ctx, func() (err error) {
		output, err = t.client.Attach(ctx, t.id)
		return err
	})
	if err != nil {
		return nil, err
	}
	if err := t.client.Start(ctx, t.id); err != nil {
		output.Close()
		if starterror.Classify(err).Source == starterror.Runtime {
			_ = t.retryTransient(ctx, func() error { return t.client.Remove(ctx, t.id) })
		}
		return nil, err
	}
	t.monitor.ContainerStarted()
	return output, nil
}

// awaitExit waits for the container to exit, tolerating runtime restarts, then sets t.exit and
// closes t.exited.
//
// If the first process is visible from this host, awaitExit calls the runtime only after that
// process exits, because Podman 4.3 uses a full CPU for each pending wait call. The runtime may
// return -1 before the exit code is recorded, in which case the call is retried.
func (t *containerTask) awaitExit() {
	defer close(t.exited)
	runtimeState, limit := docker.DaemonRunning, time.Time{}
	if t.initExited != nil {
		<-t.initExited
		runtimeState, limit = t.monitor.State(runtimeCallTimeout), time.Now().Add(runtimeRestartTimeout)
	}
	if runtimeState == docker.DaemonStopping && t.oomKills == 0 {
		t.exit = t.runtimeShutdownExit()
		return
	}
	unwritten := 0
	retry := backoff.New(minRuntimeRetryDelay, maxRuntimeRetryDelay)
	for {
		code, err := t.waitExitCode()
		switch {
		case err == nil && (code >= 0 || unwritten == maxExitCodeRetries):
			t.exit = t.describeExit(code)
			if runtimeState == docker.DaemonUnreachable && t.exit.limitExceeded == "" && runtimeKillExitCodes[code] {
				t.exit = t.runtimeShutdownExit()
			}
			return
		case docker.IsNotFound(err):
			t.exit = exitInfo{code: 137, signal: int(unix.SIGKILL), description: "the task's container was removed outside llmos"}
			return
		case err == nil:
			unwritten++
		case !limit.IsZero() && time.Now().After(limit):
			t.exit = exitInfo{code: ExitCannotStart, blameless: true,
				description: fmt.Sprintf("the container runtime on node %s is not responding, so the task's exit status is unknown", t.shim.spec.NodeName)}
			return
		}
		time.Sleep(retry.Next())
	}
}

// runtimeKillExitCodes are the exit codes reported when the runtime kills a container during
// shutdown or startup, or loses the real code.
var runtimeKillExitCodes = map[int]bool{128 + int(unix.SIGTERM): true, 128 + int(unix.SIGKILL): true, 255: true}

// waitExitCode requests the exit code from the runtime. The call has a timeout only if the first
// process is known to have exited.
func (t *containerTask) waitExitCode() (int, error) {
	ctx := context.Background()
	if t.initExited != nil {
		timed, cancel := context.WithTimeout(ctx, runtimeCallTimeout)
		defer cancel()
		ctx = timed
	}
	return t.client.Wait(ctx, t.id)
}

// runtimeShutdownExit returns the exit of a task that a runtime shutdown ended. The real exit code
// is ignored, because a program that saves a checkpoint on SIGTERM may exit with 0.
func (t *containerTask) runtimeShutdownExit() exitInfo {
	return exitInfo{code: 128 + int(unix.SIGTERM), signal: int(unix.SIGTERM), blameless: true,
		description: fmt.Sprintf("the task was terminated because the container runtime on node %s was stopped or restarted", t.shim.spec.NodeName)}
}
