package exec

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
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
		c.Env = slices.DeleteFunc(slices.Clone(c.Env), func(v string) bool { // keep the home directory that the image defines
			home, isHome := strings.CutPrefix(v, "HOME=")
			return isHome && (home == HomeDir(t.shim.dir) || home == HomeDir(t.shim.spec.ShortDir) || home == StableWorkdir)
		})
	}
	c.User, t.userFromImage = name, true
	return nil, nil
}

// grantDirsToImageUser makes a user defined by the image the owner of the task's directories. With
// a rootless runtime the agent cannot change owners. In that case the container is recreated with
// the image's user mapped to the agent's user.
func (t *containerTask) grantDirsToImageUser(ctx context.Context, c docker.ContainerConfig) *startError {
	if !t.userFromImage {
		return nil
	}
	spec := t.shim.spec
	user, err := container.LookupImageUser(ctx, t.user, func(ctx context.Context, path string) (io.ReadCloser, error) {
		file, err := t.client.CopyFromContainer(ctx, t.id, path)
		if docker.IsNotFound(err) {
			return nil, nil
		}
		return file, err
	})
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

// copyOutResults copies the declared results of a successful task from the container's working
// directory to the task's home directory, where the agent collects results. A result that already
// exists in the home directory is not copied. After an error, a result can be incomplete.
func (t *containerTask) copyOutResults(o stopCause) error {
	home := HomeDir(t.shim.dir)
	if t.workdir == t.shim.spec.defaultWorkdir(t.shim.dir) || t.exit.code != 0 || o.stopRequested || o.failReason != "" {
		return nil
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	done := make(chan error, 1)
	go func() {
		var failures error // the other results are still copied, so that the owner can pull them
		for _, path := range t.shim.spec.Results {
			if err := t.copyOutResult(ctx, home, path); err != nil && !docker.IsNotFound(err) {
				failures = cmp.Or(failures, fmt.Errorf("cannot copy the result %s out of the container: %w", path, err))
			}
		}
		done <- failures
	}()
	select {
	case err := <-done:
		return err
	case <-t.shim.killCh:
		cancel()
		return <-done
	}
}

func (t *containerTask) copyOutResult(ctx context.Context, home, path string) error {
	into, err := os.OpenRoot(home)
	if err != nil {
		return err
	}
	defer into.Close()
	if _, err := into.Lstat(path); !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ENOTDIR) {
		return nil // the result exists, or is behind the link to the tmpfs
	}
	files, err := t.openResult(ctx, filepath.Join("/", t.workdir, path))
	if err != nil {
		return err
	}
	defer files.Close()
	uid, gid := -1, -1
	var stat syscall.Stat_t
	if os.Geteuid() == 0 && syscall.Stat(home, &stat) == nil {
		uid, gid = int(stat.Uid), int(stat.Gid)
	}
	return container.ExtractTar(files, into, path, uid, gid)
}

// openResult returns a tar archive of a path in the container. A result in a pinned mount is read
// from the host with the permissions of the task's user, because the runtime would read it as root.
func (t *containerTask) openResult(ctx context.Context, path string) (io.ReadCloser, error) {
	m, rel, isPinned := t.shim.spec.pinnedMountOf(path)
	switch {
	case t.unpinErr != nil:
		return nil, t.unpinErr
	case !isPinned:
		return t.client.CopyFromContainer(ctx, t.id, path)
	}
	allowed, err := openAllowedDir(t.shim.spec, m)
	if err != nil {
		return nil, err
	}
	r, w := io.Pipe()
	go func() {
		defer allowed.Close()
		defer context.AfterFunc(ctx, func() { w.CloseWithError(ctx.Err()) })()
		w.CloseWithError(container.WriteTar(w, allowed, rel))
	}()
	return r, nil
}
