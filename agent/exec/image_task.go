package exec

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/cgroup"
	"llmos/agent/exec/container"
	"llmos/agent/exec/docker"
	"llmos/agent/exec/procfs"
	"llmos/agent/exec/sandbox"
	"llmos/agent/exec/starterror"
	"llmos/agent/taskfs"
)

// This file prepares the files of a task that runs an imported image. See "Imported images" in DESIGN.md.

// imageTask is the open mount namespace of a task.
type imageTask struct {
	namespace *os.File
	files     *taskfs.Dir // the namespace's root, with the rights of the task's user
	program   *os.File    // a read-only mount of the shim binary, which root in the image could otherwise overwrite
}

func imageOverlay(layers, root string) sandbox.Overlay {
	o := sandbox.Overlay{Lower: []string{root}, Target: filepath.Join(layers, "root")}
	o.Upper = filepath.Join(layers, "upper")
	o.Work = filepath.Join(layers, "work")
	return o
}

// CanRunImages reports whether this host can run imported images. It uses the new directory dir, and deletes it.
func (d *Driver) CanRunImages(dir string) bool {
	if !d.SandboxFeatures().SeparatesAttempts() || os.RemoveAll(dir) != nil {
		return false
	}
	defer os.RemoveAll(dir)
	root := sandbox.ImageRoot{Overlay: imageOverlay(dir, filepath.Join(dir, "empty")), Workdir: "/", ShmBytes: 1}
	for _, layer := range []string{root.Overlay.Lower[0], root.Overlay.Upper, root.Overlay.Work} {
		if os.MkdirAll(layer, 0o700) != nil {
			return false
		}
	}
	namespace, err := root.Open()
	if err != nil {
		d.cfg.Log.Info("the agent cannot run images itself, so they need a container runtime", "reason", err)
		return false
	}
	return namespace.Close() == nil
}

// newImageLaunchConfig returns a launchConfig without its imageTask. Only enterImage can look up the program.
func newImageLaunchConfig(dir string, spec Spec) launchConfig {
	l := launchConfig{argv: spec.Command, env: spec.Env, workdir: spec.Imported.Workdir, dir: dir, imageName: spec.Image}
	l.sandbox = newTaskSandbox(dir, spec)
	l.credential = spec.Account.Credential()
	l.cpus = spec.CPUs
	l.umask = spec.Umask
	return l
}

// openImage creates the task's mount namespace, if the task runs an imported image.
func (s *shim) openImage(l *launchConfig) (o stopCause, startErr *startError) {
	if s.spec.Imported == nil {
		return o, nil
	}
	return s.runCancelable(func(ctx context.Context) *startError {
		t, err := openImageTask(ctx, s.dir, s.spec, s.forkThread.group)
		if errors.Is(err, unix.ENOSPC) {
			err = starterror.Wrap(starterror.Node, false, err)
		}
		if err != nil {
			return newStartError(ExitCannotStart, "cannot prepare image %s on node %s: %v", s.spec.Image, s.spec.NodeName, err)
		}
		s.image = t
		l.image = t
		return nil
	})
}

func openImageTask(ctx context.Context, dir string, spec Spec, group *cgroup.Group) (t *imageTask, err error) {
	t = &imageTask{}
	layers := cmp.Or(spec.Imported.Layers, ImageLayersDir(dir))
	root := sandbox.ImageRoot{Overlay: imageOverlay(layers, spec.Imported.Root), Workdir: spec.Imported.Workdir}
	root.IsReadOnly = spec.Imported.IsReadOnly
	root.ShmBytes = cmp.Or(spec.MemoryBytes, hostMemoryBytes()/2)
	defer func() {
		for _, m := range slices.Concat(root.DriverMounts, root.Mounts) {
			_ = m.Tree.Close()
		}
	}()
	for _, file := range cgroup.DeviceFiles(spec.grantedDevices(), spec.AllowedDevices) {
		root.Devices = append(root.Devices, sandbox.Device{HostPath: file, Path: file})
	}
	gpus := spec.Imported.GPUs
	for _, node := range gpus.Nodes {
		root.Devices = append(root.Devices, sandbox.Device{HostPath: cmp.Or(node.HostPath, node.Path), Path: node.Path})
	}
	for _, m := range gpus.Mounts {
		tree, err := sandbox.ClonePath(m.HostPath, slices.Contains(m.Options, "ro"))
		if err != nil {
			return nil, container.OutdatedCDIError(err)
		}
		root.DriverMounts = append(root.DriverMounts, sandbox.Bind{Tree: tree, Target: m.ContainerPath})
	}
	for _, m := range imageMounts(dir, spec, group) {
		tree, err := cloneMountSource(spec, m)
		if err != nil {
			return nil, fmt.Errorf("cannot mount %s for %s: %s", m.Source, userDisplayName(spec.User), err.Error())
		}
		root.Mounts = append(root.Mounts, sandbox.Bind{Tree: tree, Target: m.Target})
	}
	root.RunHooks = func() error { return gpus.RunHooks(ctx, layers, root.Overlay.Target) }
	root.OnEntered = func() (err error) {
		t.files, err = accessInSandbox(spec).Root()
		return err
	}
	if t.program, err = sandbox.ClonePath("/proc/self/exe", true); err != nil {
		return nil, err
	}
	t.namespace, err = root.Open()
	return t, err
}

const cgroupMountPath = "/sys/fs/cgroup"

func hasUnifiedCgroupMount() bool {
	var hierarchy unix.Statfs_t
	return unix.Statfs(cgroupMountPath, &hierarchy) == nil && hierarchy.Type == unix.CGROUP2_SUPER_MAGIC
}

func imageMounts(dir string, spec Spec, group *cgroup.Group) (mounts []docker.Mount) {
	if shared := spec.Isolation.SharedMemDir; shared != "" {
		mounts = append(mounts, docker.BindMount(shared, "/dev/shm", false))
	}
	// Ray and the JVM read their limits at the top of the hierarchy.
	if group.Dir != "" && hasUnifiedCgroupMount() {
		mounts = append(mounts, docker.BindMount(group.Dir, cgroupMountPath, true))
	}
	for _, controller := range slices.Sorted(maps.Keys(group.V1)) {
		if top, err := filepath.EvalSymlinks(filepath.Join(cgroupMountPath, controller)); err == nil {
			mounts = append(mounts, docker.BindMount(group.V1[controller], top, true))
		}
	}
	return slices.Concat(mounts, containerMounts(dir, spec), spec.checkpointMount(dir, spec.Imported.Workdir))
}

// cloneMountSource opens a source that the job has chosen with the rights of the task's user.
func cloneMountSource(spec Spec, m docker.Mount) (*os.File, error) {
	var source *os.File
	var err error
	isPinned := func(other Mount) bool {
		return other.Source == m.Source && other.Target == m.Target && spec.needsPin(other)
	}
	if i := slices.IndexFunc(spec.Mounts, isPinned); i >= 0 {
		source, err = openMountSource(spec, spec.Mounts[i])
	} else {
		err = taskfs.AsAgentOrUser(spec.Account.Credential(), func() (err error) {
			source, err = os.OpenFile(m.Source, unix.O_PATH, 0)
			return err
		})
	}
	if err != nil {
		return nil, err
	}
	defer source.Close()
	return sandbox.CloneMount(source, m.ReadOnly)
}

// openResult implements resultOpener.
func (t *imageTask) openResult(ctx context.Context, path string) (io.ReadCloser, error) {
	if _, err := t.files.Lstat(path); errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) {
		return nil, nil
	}
	return streamTar(ctx, t.files, path, func() {}), nil
}

// close releases the overlay. t may be nil.
func (t *imageTask) close() {
	if t != nil {
		_ = t.files.Close()
		_ = t.namespace.Close()
		_ = t.program.Close()
	}
}

// openImageTerminal creates a terminal in the /dev/pts of the running task in dir, so that the task can find its name.
func openImageTerminal(dir string) (master, terminal *os.File, err error) {
	var id TaskIdentity
	if found, _ := readJSON(dir, identityFile, &id); !found || !isProcessAlive(&id) {
		return nil, nil, ErrNoTask
	}
	root, err := os.OpenRoot(procfs.Dir(id.PID) + "/root/")
	if err != nil {
		return nil, nil, err
	}
	defer root.Close()
	if master, err = root.OpenFile("dev/pts/ptmx", os.O_RDWR|unix.O_NOCTTY|unix.O_NONBLOCK, 0); err != nil {
		return nil, nil, err
	}
	conn, err := master.SyscallConn()
	if err == nil {
		_ = conn.Control(func(fd uintptr) { terminal, err = openTerminalPeer(int(fd)) })
	}
	if err != nil {
		_ = master.Close()
	}
	return master, terminal, err
}

func openTerminalPeer(master int) (*os.File, error) {
	if err := unix.IoctlSetPointerInt(master, unix.TIOCSPTLCK, 0); err != nil {
		return nil, err
	}
	fd, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(master), unix.TIOCGPTPEER, unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC)
	if errno != 0 {
		return nil, errno
	}
	return os.NewFile(fd, "terminal"), nil
}
