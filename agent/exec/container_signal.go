package exec

import (
	"context"
	"fmt"
	"io"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/docker"
	"llmos/agent/exec/procfs"
	"llmos/agent/exec/stop"
)

// The shim lists and signals a container's processes from the host when possible. If the runtime is
// in a virtual machine, or the agent lacks permission, the shim runs shell commands inside the
// container instead.

// maxScriptOutputBytes limits the output that runScript reads.
const maxScriptOutputBytes = 16 << 20

// listProcesses returns the container's process trees.
func (t *containerTask) listProcesses(sig unix.Signal) []*stop.Process {
	if t.pid == 0 {
		return t.listProcessesViaExec(sig)
	}
	top := stop.ListProcessTrees(t.pid, true, nil, sig)
	if len(top) > 0 && top[0].StartTicks != t.startTicks {
		return nil
	}
	return top
}

// listProcessesViaExec lists processes by reading /proc inside the container. It returns only the
// first process if the command cannot run, or if the PID namespace is shared with other ranks.
func (t *containerTask) listProcessesViaExec(sig unix.Signal) []*stop.Process {
	if t.shim.spec.Gang != "" {
		return stop.ParseContainerProcesses("", sig)
	}
	return stop.ParseContainerProcesses(t.runScript("cat /proc/[0-9]*/status 2>/dev/null"), sig)
}

// signalProcess sends sig to a process in the container.
func (t *containerTask) signalProcess(p *stop.Process, sig unix.Signal) {
	if !p.ContainerOnly && procfs.SignalIfSameProcess(p.PID, p.StartTicks, sig) == nil {
		return
	}
	if p.NamespacePID == 1 {
		t.signalInit(sig)
		return
	}
	t.runScript(fmt.Sprintf("kill -%d %d", int(sig), p.NamespacePID))
}

// runScript runs a shell script in the container as the task's user. It returns the script's
// stdout, or "" on failure.
func (t *containerTask) runScript(script string) string {
	ctx, cancel := context.WithTimeout(context.Background(), runtimeCallTimeout)
	defer cancel()
	id, err := t.client.CreateExec(ctx, t.id, docker.ExecConfig{AttachStdout: true, AttachStderr: true, Cmd: []string{"/bin/sh", "-c", script}, User: t.user})
	if err != nil {
		return ""
	}
	stream, err := t.client.StartExec(ctx, id, false)
	if err != nil {
		return ""
	}
	defer stream.Close()
	message, put := io.Pipe()
	go func() { put.CloseWithError(stream.Demux(put, io.Discard)) }()
	defer message.Close()
	text, _ := io.ReadAll(io.LimitReader(message, maxScriptOutputBytes))
	return string(text)
}

// hasInitExited reports whether the container's first process is known to have exited.
func (t *containerTask) hasInitExited() bool {
	return t.pid != 0 && !isProcessAlive(&TaskIdentity{PID: t.pid, StartTicks: t.startTicks})
}
