package container

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/docker"
	"llmos/agent/exec/starterror"
	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
)

// This file lets the containers of one attempt on one node access each other's memory, by sharing
// /dev/shm and the IPC and PID namespaces. NCCL treats two ranks as local only if the ranks share
// /dev/shm. CUDA IPC works only within one PID namespace (openucx/ucx#11513).
//
// Any rank may exit first, so a separate pause container owns the namespaces. The first rank
// creates the pause container, and the last rank to exit removes it.

// GangLabel is the label that identifies the gang on member containers and on the pause container.
const GangLabel = "llmos.gang"

const (
	pauseLabel         = "llmos.holds" // set only on the pause container
	pauseMountPath     = "/.llmos-pause"
	pauseStartTimeout  = time.Minute
	pauseRetryInterval = 50 * time.Millisecond
	maxGangRetries     = 12 // retries of a member's creation or start while the pause container keeps disappearing
	maxGangRetryDelay  = time.Second
)

// GangNamespaces describes the namespaces that the ranks of an attempt share on this node.
type GangNamespaces struct {
	Name     string            // name of the pause container; unique within the runtime
	Labels   map[string]string // additional labels for the pause container
	Dir      string            // directory to which the pause binary is written
	ShmBytes int64             // size of /dev/shm for all ranks together; pages are charged to the rank that wrote them
}

// Join starts the pause container if needed, and configures c to join the pause container's
// namespaces. The runtime's init is disabled in c, because an init must be PID 1 of the namespace.
func (g GangNamespaces) Join(ctx context.Context, e *docker.Client, c *docker.ContainerConfig) error {
	code := pauseBinary()
	if code == nil {
		return fmt.Errorf("llmos has no pause binary for this architecture to hold the shared namespaces")
	}
	path := filepath.Join(g.Dir, "pause")
	if err := os.WriteFile(path, code, 0o755); err != nil && !errors.Is(err, unix.ETXTBSY) { // ETXTBSY: the pause binary is already running
		return err
	}
	holder := docker.ContainerConfig{Image: c.Image, Entrypoint: []string{""}, Cmd: []string{pauseMountPath}, WorkingDir: "/", User: "0:0", Env: []string{"NVIDIA_VISIBLE_DEVICES=void"},
		Labels: map[string]string{GangLabel: g.Name, pauseLabel: g.Name}}
	maps.Copy(holder.Labels, g.Labels)
	h := &holder.HostConfig
	h.NetworkMode, h.IpcMode, h.ShmSize, h.SecurityOpt = "none", "shareable", g.ShmBytes, []string{"no-new-privileges"}
	h.LogConfig.Type, h.RestartPolicy.Name = "none", "no"
	h.Ulimits, h.Mounts = c.HostConfig.Ulimits, []docker.Mount{docker.BindMount(path, pauseMountPath, true)}
	if err := ensurePauseContainer(ctx, e, g.Name, holder); err != nil {
		return fmt.Errorf("cannot start the pause container that holds the shared namespaces: %w", err)
	}
	c.Labels[GangLabel] = g.Name
	own := &c.HostConfig
	own.IpcMode, own.PidMode, own.ShmSize, own.Init = "container:"+g.Name, "container:"+g.Name, 0, false
	return nil
}

// ensurePauseContainer creates and starts the pause container unless the container is already
// running. All ranks call ensurePauseContainer concurrently, so the start is retried in two cases.
// Another rank may have reserved the name without having finished the creation, or a previous pause
// container may still be in the process of being removed.
func ensurePauseContainer(ctx context.Context, e *docker.Client, name string, config docker.ContainerConfig) error {
	ctx, cancel := context.WithTimeout(ctx, pauseStartTimeout)
	defer cancel()
	for {
		if _, err := e.Create(ctx, name, config); err != nil && !docker.IsConflict(err) && !strings.Contains(err.Error(), "already in use") { // Podman 4.3 reports a name conflict as an internal error
			return err
		}
		err := e.Start(ctx, name)
		var output *docker.APIError
		if err == nil || errors.As(err, &output) && output.Status == http.StatusNotModified { // already running
			return nil
		}
		if !docker.IsNotFound(err) && !docker.IsConflict(err) {
			return err
		}
		if ctxtime.Sleep(ctx, pauseRetryInterval) != nil {
			return err
		}
	}
}

// IsNoSuchContainer reports whether err is the runtime's "no such container" error. For a gang
// member, the error means that the pause container is missing.
func IsNoSuchContainer(err error) bool {
	return err != nil && strings.Contains(strings.ToLower(err.Error()), "no such container")
}

// isNamespaceJoinError reports whether err is a Docker or Podman error about joining the pause
// container's namespaces.
func isNamespaceJoinError(err error) bool {
	text := strings.ToLower(err.Error())
	return strings.Contains(text, "can't join") || strings.Contains(text, "is not running") || strings.Contains(text, "namespace path") || strings.Contains(text, "dependencies of container")
}

// WaitBeforeRetry waits with exponential backoff, which gives the runtime time to remove a previous
// pause container. It returns false after maxGangRetries retries or if ctx is done.
func WaitBeforeRetry(ctx context.Context, tries int) bool {
	return tries < maxGangRetries && ctxtime.Sleep(ctx, backoff.Delay(pauseRetryInterval, maxGangRetryDelay, tries)) == nil
}

// StartGangMember calls start to start a member container, and recovers from problems with the
// pause container called name.
//
// A runtime restart may have stopped the pause container since the member was created. In that case
// StartGangMember starts the pause container and retries. If the pause container is already
// running, another rank may just have started it, so StartGangMember retries once more.
//
// The pause container may also have been removed during the cleanup of dead ranks after the
// restart. In that case StartGangMember calls remake to recreate the member.
func StartGangMember(ctx context.Context, e *docker.Client, name string, start, remake func() error) error {
	ran := false // the last attempt to start the pause container failed, usually because it was running
	for tries := 0; ; tries++ {
		err := start()
		if err == nil || starterror.Classify(err).Source == starterror.Runtime {
			return err
		}
		if !WaitBeforeRetry(ctx, tries) {
			return starterror.Wrap(starterror.Runtime, false, err)
		}
		held := e.Start(ctx, name)
		switch {
		case docker.IsNotFound(held), IsNoSuchContainer(err): // another rank may have created a new pause container
			if err := remake(); err != nil {
				return err
			}
		case held != nil && ran && !isNamespaceJoinError(err): // join errors are retried, because other ranks may still be starting the pause container
			return err
		default:
			ran = held != nil
		}
	}
}

// PauseContainerGang returns the gang name if labels belong to a pause container, and "" otherwise.
func PauseContainerGang(labels map[string]string) string { return labels[pauseLabel] }

// RemoveUnusedPauseContainer removes the gang's pause container if the gang has no other
// containers.
func RemoveUnusedPauseContainer(ctx context.Context, e *docker.Client, name string) error {
	members, err := e.ListByLabel(ctx, GangLabel, name)
	if err != nil {
		return err
	}
	holder := ""
	for _, m := range members {
		if PauseContainerGang(m.Labels) == "" {
			return nil
		}
		holder = m.ID
	}
	if holder == "" {
		return nil
	}
	return e.Remove(ctx, holder)
}
