package exec

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"llmos/agent/exec/container"
	"llmos/agent/exec/docker"
	"llmos/agent/exec/processsetup"
	"llmos/agent/taskfs"
	"llmos/proto/taskconventions"
)

// newApptainerLaunchConfig is the variant of newLaunchConfig for Apptainer tasks. Apptainer runs as
// an ordinary process of the task. The sandbox omits the restrictions that would prevent mounting
// the image.
func newApptainerLaunchConfig(files *taskfs.Dir, dir string, spec Spec) (launchConfig, *startError) {
	l := launchConfig{path: spec.ApptainerPath, argv: spec.Command, env: spec.Env, workdir: HomeDir(dir), dir: dir, sandbox: newTaskSandbox(dir, spec), cpus: spec.CPUs}
	l.umask = spec.Umask
	l.credential = spec.Account.Credential()
	c := &container.ApptainerCommand{Binary: spec.ApptainerPath, Image: newApptainerPull(dir, spec, l.credential).ImagePath(), Command: spec.Command, UseEntrypoint: spec.UseEntrypoint || len(spec.Command) == 0,
		Env: spec.Env, Workdir: spec.Workdir, Home: HomeDir(dir), Temp: TempDir(dir)}
	if taskconventions.IsImageFile(spec.Image) {
		c.Image = spec.Image
		if wrong := container.DiagnoseImageFile(files, spec.Image, userDisplayName(spec.User), spec.NodeName); wrong != "" {
			return l, newStartError(ExitCannotStart, "%s", wrong)
		}
		var err error
		if c.Binds, err = container.SquashFSEnvMounts(files, spec.Image, dir); err != nil {
			return l, newStartError(ExitCannotStart, "cannot prepare image %s on node %s: %v", spec.Image, spec.NodeName, err)
		}
	}
	if c.Workdir == "" {
		c.Workdir = spec.defaultWorkdir(dir)
	}
	if spec.CacheDir != "" {
		isSet := func(name string) bool { return processsetup.Getenv(spec.Env, name) != "" }
		c.DefaultEnv = processsetup.CacheEnv(spec.CacheDir, processsetup.Getenv(spec.Env, "HOME"), processsetup.Getenv(spec.Env, "HOME"), isSet)
	}
	if spec.PythonDir != "" {
		c.DefaultEnv = append(c.DefaultEnv, "PYTHONPATH="+spec.PythonDir)
	}
	for _, m := range containerMounts(dir, spec) {
		c.Binds = append(c.Binds, container.BindMount{Source: m.Source, Target: m.Target, ReadOnly: m.ReadOnly})
	}
	hasDRI := slices.ContainsFunc(spec.Devices, func(file string) bool { return strings.HasPrefix(file, "/dev/dri/") })
	_, err := os.Stat("/dev/kfd")
	c.NVIDIA, c.AMD = slices.ContainsFunc(spec.Devices, container.IsNVIDIADeviceFile), err == nil && hasDRI
	l.apptainer = c
	return l, nil
}

// newApptainerPull returns the settings for pulling a registry image into a file in the cache of
// the task's user.
func newApptainerPull(dir string, spec Spec, credential *syscall.Credential) container.ApptainerPull {
	p := container.ApptainerPull{Binary: spec.ApptainerPath, Name: spec.Image, TempDir: TempDir(dir), User: credential}
	p.Image = cmp.Or(spec.PinnedImage.Reference, spec.Image)
	p.CacheDir = filepath.Join(cmp.Or(spec.CacheDir, TempDir(dir)), "images")
	p.MutableTag = docker.IsMutableTag(p.Image)
	return p
}

// pullApptainerImage pulls the task's registry image, if needed, before the task reaches the start
// barrier. The node's registry credentials are used only if the task runs as the agent's user. Any
// other user could read the credentials from the pulling process.
func (s *shim) pullApptainerImage(l launchConfig) (o stopCause, startErr *startError) {
	if l.apptainer == nil || taskconventions.IsImageFile(s.spec.Image) {
		return o, nil
	}
	s.status.update(false, func(st *Status) {
		st.Image = &container.ResolvedImage{ID: cmp.Or(s.spec.PinnedImage.Reference, s.spec.Image), Reference: s.spec.PinnedImage.Reference}
	})
	return s.runCancelable(func(ctx context.Context) *startError { return s.pullIfMissing(ctx, s.spec, l.credential) })
}

func (s *shim) pullIfMissing(ctx context.Context, spec Spec, credential *syscall.Credential) *startError {
	f, k := newApptainerPull(s.dir, spec, credential), &containerTask{shim: s}
	files, err := taskFileAccess(s.dir, spec).Root()
	if err != nil {
		return newStartError(ExitCannotStart, "the task was not started on node %s: %v", spec.NodeName, err)
	}
	defer files.Close()
	if f.IsCached(files) {
		return nil
	}
	s.logNotice("pulling image " + spec.Image)
	access := spec.Registry
	access.IsRestricted = access.IsRestricted || credential != nil
	f.Login = access.FindLogin(ctx, spec.Image, s.logNotice)
	s.status.update(true, func(st *Status) { st.WaitReason = taskconventions.PullingImage + spec.Image })
	defer s.status.update(true, func(st *Status) { st.WaitReason = "" })
	if err := k.retryTransient(ctx, func() error { return f.Run(ctx, files) }); err != nil {
		return newStartError(ExitCannotStart, "image %s is not on node %s and could not be pulled: %v", spec.Image, spec.NodeName, err)
	}
	return nil
}
