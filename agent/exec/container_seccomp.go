package exec

import (
	"context"

	"llmos/agent/exec/docker"
	"llmos/agent/exec/sandbox"
)

// allowRankSyscalls replaces Docker's built-in seccomp profile, which blocks NUMA memory placement
// and pidfd_getfd. A profile that the operator has configured is kept. Podman's default profile
// already allows those calls, and is kept because it blocks some calls that Docker allows.
func (t *containerTask) allowRankSyscalls(ctx context.Context, h *docker.HostConfig) {
	if t.client.Version().Kind != "docker" {
		return
	}
	info, err := t.runtimeInfo(ctx)
	if err != nil {
		t.shim.logNotice("the container keeps Docker's seccomp profile, because the query of Docker's settings failed: " + err.Error())
	} else if info.UsesBuiltinSeccompProfile() {
		h.SecurityOpt = append(h.SecurityOpt, "seccomp="+sandbox.DockerProfile)
	}
}
