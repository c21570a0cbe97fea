package exec

import (
	"context"
	"errors"
	"io"
	"os"
	"slices"
	"strings"
	"syscall"

	"llmos/agent/exec/container"
	"llmos/agent/exec/docker"
)

// This file handles the user, home directory and working directory that an image declares.

// chooseUser sets the container's user. A user named by the job or the agent, as defined on the
// node, overrides the image's user. If the user must be looked up in the image, chooseUser sets
// t.userFromImage, and grantDirsToImageUser does the lookup after the container is created.
func (t *containerTask) chooseUser(c *docker.ContainerConfig, image string) (*syscall.Credential, *startError) {
	t.userFromImage = false
	credential, startErr := taskCredential(t.shim.spec)
	name := t.shim.spec.User
	switch {
	case startErr != nil && os.Geteuid() != 0:
		return nil, startErr
	case t.client.IsOwnedByCurrentUser() && (name != "" || container.IsRootUser(image) || t.shim.spec.Gang != "" || !t.client.SupportsKeepID()):
		c.User = "0:0" // a rootless runtime maps root to the agent's user
		return nil, nil
	case startErr == nil && (name != "" || os.Geteuid() != 0 && !t.client.IsOwnedByCurrentUser() || container.IsRootUser(image)):
		c.User, c.HostConfig.GroupAdd = container.FormatCredential(credential)
		return credential, nil
	case name == "":
		name = image
		c.Env = t.shim.spec.withoutPrivateHome(t.shim.dir, c.Env)
	}
	c.User, t.userFromImage = name, true
	return nil, nil
}

// withoutPrivateHome returns env without the default value of HOME, so that an image's user keeps the image's home directory.
func (spec Spec) withoutPrivateHome(dir string, env []string) []string {
	return slices.DeleteFunc(slices.Clone(env), func(v string) bool {
		home, isHome := strings.CutPrefix(v, "HOME=")
		return isHome && (home == HomeDir(dir) || home == HomeDir(spec.ShortDir) || home == StableWorkdir)
	})
}

// grantDirsToImageUser makes a user defined by the image the owner of the task's directories. With
// a rootless runtime the agent cannot change owners. In that case the container is recreated with
// the image's user mapped to the agent's user.
func (t *containerTask) grantDirsToImageUser(ctx context.Context, c docker.ContainerConfig) *startError {
	if !t.userFromImage {
		return nil
	}
	spec := t.shim.spec
	user, err := container.LookupImageUser(ctx, t.user, t.openArchive)
	if errors.Is(err, container.ErrUnknownUser) {
		return t.unknownUserError()
	}
	if err != nil {
		return t.creationFailure(err)
	}
	if t.client.IsOwnedByCurrentUser() {
		c.HostConfig.UsernsMode = user.KeepIDUserns()
		if err := removeTaskContainer(ctx, t.client, t.shim.dir, spec); err != nil {
			return t.creationFailure(err)
		}
		if err := t.createWithRetry(ctx, c); err != nil {
			return t.creationFailure(err)
		}
		return nil
	}
	return createPrivateDirs(t.privateDirs, spec, &syscall.Credential{Uid: uint32(user.UID), Gid: uint32(user.GID)})
}

func (t *containerTask) unknownUserError() *startError {
	return newStartError(ExitCannotStart, "user %q exists neither on node %s nor in image %s", t.user, t.shim.spec.NodeName, t.shim.spec.Image)
}

// creationFailure converts an error from creating the container to a start error. An unknown user
// can surface here because Podman looks up the user on every container operation. Docker looks up
// the user only at start.
func (t *containerTask) creationFailure(err error) *startError {
	if t.userFromImage && strings.Contains(err.Error(), "unknown user") {
		return t.unknownUserError()
	}
	return containerStartError(err, t.shim.spec)
}

// ensureTmpDir creates a world-writable /tmp if the image has none. The runtime may already have
// created /tmp with a stricter mode, as the parent of a mount point.
func (t *containerTask) ensureTmpDir(ctx context.Context) {
	if mode, known := t.layers.TopLevelDirMode("tmp"); known && mode.Perm() == 0o777 || slices.ContainsFunc(t.shim.spec.Mounts, func(m Mount) bool { return m.Target == "/tmp" }) {
		return
	}
	if mode, err := t.client.StatPath(ctx, t.id, "/tmp"); docker.IsNotFound(err) || err == nil && mode.IsDir() && mode.Perm() != 0o777 {
		if err := t.client.MkdirInContainer(ctx, t.id, "tmp", 0o1777); err != nil {
			t.shim.logWarning("cannot create /tmp in the container", err)
		}
	}
}

// openResult implements resultOpener. A result in a pinned mount is read
// from the host with the permissions of the task's user, because the runtime would read it as root.
func (t *containerTask) openResult(ctx context.Context, path string) (io.ReadCloser, error) {
	m, rel, isPinned := t.shim.spec.pinnedMountOf(path)
	switch {
	case t.unpinErr != nil:
		return nil, t.unpinErr
	case !isPinned:
		return t.openArchive(ctx, path)
	}
	allowed, err := openAllowedDir(t.shim.spec, m)
	if err != nil {
		return nil, err
	}
	return streamTar(ctx, allowed, rel, func() { _ = allowed.Close() }), nil
}

// openArchive returns a tar archive of a path in the container, or nil if the path does not exist.
func (t *containerTask) openArchive(ctx context.Context, path string) (io.ReadCloser, error) {
	file, err := t.client.CopyFromContainer(ctx, t.id, path)
	if docker.IsNotFound(err) {
		return nil, nil
	}
	return file, err
}
