package exec

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/cgroup"
	"llmos/agent/exec/container"
	"llmos/agent/exec/docker"
	"llmos/agent/exec/processsetup"
	"llmos/agent/exec/starterror"
	"llmos/proto/taskconventions"
)

// Label keys on task containers.
const (
	taskDirLabel = "llmos.task.dir"
	taskLabel    = "llmos.task"
	nodeLabel    = "llmos.node"
)

// buildConfig resolves the image, creates the task's directories and returns the container
// configuration.
func (t *containerTask) buildConfig(ctx context.Context, finder *container.ImageResolver) (c docker.ContainerConfig, startErr *startError) {
	s, spec := t.shim, t.shim.spec
	image, resolved, err := finder.Resolve(ctx)
	t.resolvedImage = resolved
	if errors.Is(err, context.Canceled) {
		return c, errStoppedBeforeStart
	}
	if err != nil {
		return c, newStartError(ExitCannotStart, "%v", err)
	}
	if len(spec.Command) == 0 && len(image.Config.Cmd) == 0 && len(image.Config.Entrypoint) == 0 {
		return docker.ContainerConfig{}, newStartError(ExitCannotStart, "the task has no command, and image %s has no default command", spec.Image)
	}
	deviceFiles := cgroup.DeviceFiles(spec.grantedDevices(), spec.AllowedDevices)
	processsetup.ResolveGPUIndices(spec.GPUVariables, func(file string) bool {
		return slices.Contains(spec.Devices, file) || slices.Contains(deviceFiles, file)
	}, spec.Env, spec.Command)
	c = docker.ContainerConfig{Image: image.ID, WorkingDir: spec.containerWorkdir(s.dir, image.Config.WorkingDir), Cmd: spec.Command,
		Labels:       map[string]string{taskDirLabel: s.dir, taskLabel: spec.TaskID, nodeLabel: spec.NodeID},
		AttachStdout: true, AttachStderr: true}
	if len(spec.Command) > 0 && !spec.UseEntrypoint {
		c.Entrypoint = []string{""} // bypass the image's entrypoint, so the command runs as it would on the host
	}
	c.Env = spec.containerEnv(image.Config.Env, c.WorkingDir)
	credential, startErr := t.chooseUser(&c, image.Config.User)
	if startErr != nil {
		return docker.ContainerConfig{}, startErr
	}
	t.privateDirs = append(privateDirs(s.dir, spec), checkpointPathDirs(HomeDir(s.dir), spec.CheckpointDir)...)
	if startErr := createPrivateDirs(t.privateDirs, spec, credential); startErr != nil {
		return docker.ContainerConfig{}, startErr
	}
	t.env = c.Env
	// The runtimes give an image without PATH the default.
	t.searchPath = cmp.Or(processsetup.Getenv(slices.Concat(image.Config.Env, c.Env), "PATH"), taskconventions.DefaultPath)
	t.user, t.workdir, t.layers = c.User, c.WorkingDir, container.OverlayLayers(image.GraphDriver.Data)
	h := &c.HostConfig
	h.NetworkMode, h.Init = "host", t.client.HasInit()
	h.LogConfig.Type, h.RestartPolicy.Name = "none", "no"
	h.SecurityOpt = []string{"no-new-privileges"}
	t.allowRankSyscalls(ctx, h)
	h.Mounts = append(containerMounts(s.dir, spec.withPinnedMounts(s.dir)), spec.checkpointMount(s.dir, c.WorkingDir)...)
	if err := t.passUmask(&c, image); err != nil {
		return c, newStartError(ExitCannotStart, "cannot pass the umask to the container on node %s: %v", spec.NodeName, err)
	}
	setContainerLimits(h, spec)
	if t.client.Version().Kind == "podman" {
		h.Ulimits = container.CurrentUlimits()
	} else {
		h.Ulimits = container.DockerUlimits()
	}
	return c, t.addDevices(ctx, &c, deviceFiles)
}

// runtimeInfo returns the runtime's system information. The query is slow, so a task reuses the
// first result.
func (t *containerTask) runtimeInfo(ctx context.Context) (docker.Info, error) {
	if t.info == nil {
		info, err := t.client.Info(ctx)
		if err != nil {
			return info, err
		}
		t.info = &info
	}
	return *t.info, nil
}

// addDevices adds the task's GPUs and the given device files to c. For a container with devices,
// addDevices also sets the CPU affinity and raises the locked memory limit, which RDMA needs
// (NVIDIA/nccl-tests#206). A rootless runtime gets neither setting.
func (t *containerTask) addDevices(ctx context.Context, c *docker.ContainerConfig, files []string) *startError {
	spec, h := t.shim.spec, &c.HostConfig
	if len(spec.Devices)+len(files) == 0 {
		c.Env = append(c.Env, container.NoGPUEnv)
		return nil
	}
	info, err := t.runtimeInfo(ctx)
	if err != nil {
		return newStartError(ExitCannotStart, "cannot query the capabilities of the container runtime on node %s: %v", spec.NodeName, err)
	}
	var limit unix.Rlimit
	if !info.Rootless() && unix.Getrlimit(unix.RLIMIT_MEMLOCK, &limit) == nil {
		h.Ulimits = append(h.Ulimits, docker.Ulimit{Name: "memlock", Soft: int64(limit.Max), Hard: int64(limit.Max)}) // -1 means unlimited
		h.CpusetCpus = cgroup.FormatCPUList(spec.CPUs)
	}
	devices := container.Devices{IDs: spec.DeviceIDs, Granted: spec.Devices, Files: files}
	if missing := container.AddDevices(c, container.RuntimeInfo{Version: t.client.Version(), Info: info}, devices); missing != "" {
		return t.gpuUnavailableError(missing)
	}
	return nil
}

// gpuUnavailableError returns the start error for a device that the runtime cannot attach to a
// container.
func (t *containerTask) gpuUnavailableError(id string) *startError {
	spec := t.shim.spec
	if v := t.client.Version(); v.Kind == "podman" {
		return newStartError(ExitCannotStart, "node %s cannot attach device %s to a container: NVIDIA GPUs need Podman 5.4 or later and a CDI specification for the device "+
			"(the node has Podman %s; to create the specification, run: nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml)", spec.NodeName, id, v.Version)
	}
	return newStartError(ExitCannotStart, "node %s cannot attach device %s to a container: the container runtime has neither a CDI specification for the device nor the NVIDIA runtime "+
		"(on the node, run: nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml)", spec.NodeName, id)
}

// joinGangNamespaces configures c to share memory and namespaces with the attempt's other ranks on
// this node. A failure is only noted in the task log.
func (t *containerTask) joinGangNamespaces(ctx context.Context, c *docker.ContainerConfig) {
	s := t.shim
	if s.spec.Gang == "" {
		return
	}
	group := container.GangNamespaces{Name: s.spec.gangContainerName(), Labels: map[string]string{nodeLabel: s.spec.NodeID}, Dir: s.dir, ShmBytes: hostMemoryBytes()}
	if err := t.retryTransient(ctx, func() error { return group.Join(ctx, t.client, c) }); err != nil {
		s.logNotice(fmt.Sprintf("the task cannot share memory with the other ranks on this node, so communication between them will be slow: %v", err))
	}
}

func (spec Spec) gangContainerName() string { return "llmos-" + spec.NodeID + "-" + spec.Gang }

// containerWorkdir returns the working directory of the task in dir, given that of its image.
func (spec Spec) containerWorkdir(dir, image string) string {
	if image == "" || image == "/" || spec.CheckpointDir == "." || spec.HasCode {
		image = spec.defaultWorkdir(dir)
	}
	return cmp.Or(spec.Workdir, image)
}

// checkpointMount returns the mount for a checkpoint directory in the working directory of an image, if the task has one.
func (spec Spec) checkpointMount(dir, workdir string) []docker.Mount {
	if spec.CheckpointDir == "" || workdir == spec.defaultWorkdir(dir) {
		return nil
	}
	source := filepath.Join(HomeDir(dir), spec.CheckpointDir)
	return []docker.Mount{docker.BindMount(source, filepath.Join(workdir, spec.CheckpointDir), false)}
}

// containerEnv returns the variables that override the image's environment. References to PATH in the
// job's PATH expand to the image's PATH. Library cache variables are added unless the image or the
// job sets them.
func (spec Spec) containerEnv(image []string, workdir string) []string {
	env := slices.Clone(spec.Env)
	for i, v := range env {
		if own, isPath := strings.CutPrefix(v, "PATH="); isPath {
			env[i] = "PATH=" + taskconventions.ExpandPathVar(own, cmp.Or(processsetup.Getenv(image, "PATH"), taskconventions.DefaultPath))
		}
	}
	if spec.PythonDir != "" && processsetup.Getenv(spec.Env, "PYTHONPATH") == "" {
		env = append(env, "PYTHONPATH="+taskconventions.AppendToPathList(processsetup.Getenv(image, "PYTHONPATH"), spec.PythonDir))
	}
	isSet := func(name string) bool {
		return slices.ContainsFunc(slices.Concat(image, spec.Env), func(v string) bool { return strings.HasPrefix(v, name+"=") })
	}
	if home := processsetup.Getenv(spec.Env, "HOME"); spec.CacheDir != "" {
		env = append(env, processsetup.CacheEnv(spec.CacheDir, home, home, isSet)...)
	}
	if spec.HasStableWorkdir && processsetup.Getenv(env, "PWD") == "" {
		env = append(env, "PWD="+workdir)
	}
	return env
}

// programEnvVar is the environment variable that holds the path of the llmos binary, which tasks
// use for collectives.
const programEnvVar = "LLMOS_PROGRAM"

// containerMounts returns the container's bind mounts: the task and job directories, at the paths
// given in the task's environment, and the host directories that the job mounts.
func containerMounts(dir string, spec Spec) []docker.Mount {
	mounts := []docker.Mount{docker.BindMount(HomeDir(dir), HomeDir(dir), false)}
	for _, m := range spec.Mounts {
		mounts = append(mounts, docker.BindMount(m.Source, m.Target, m.ReadOnly))
	}
	for _, p := range spec.OwnedPaths {
		if p != spec.JobDir && !spec.Secrets.Contains(p) {
			mounts = append(mounts, docker.BindMount(p, p, true)) // for example, the attempt key
		}
	}
	if spec.ShortDir != "" && spec.ShortDir != dir {
		mounts = append(mounts, docker.BindMount(HomeDir(dir), HomeDir(spec.ShortDir), false))
	}
	for _, m := range spec.stableDirs(dir) {
		mounts = append(mounts, docker.BindMount(m.Source, m.Target, m.ReadOnly))
	}
	if spec.HasStableNCCLConf {
		mounts = append(mounts, docker.BindMount(NCCLConf(dir), StableNCCLConf, true))
	}
	for _, dir := range append([]string{spec.CacheDir, spec.JobDir, spec.MemoryTierDir}, spec.SharedDirs...) {
		if dir != "" && !slices.ContainsFunc(spec.Mounts, func(m Mount) bool { return m.Target == dir }) {
			mounts = append(mounts, docker.BindMount(dir, dir, false))
		}
	}
	if spec.PythonDir != "" {
		mounts = append(mounts, docker.BindMount(spec.PythonDir, spec.PythonDir, true))
	}
	if spec.WeightsDir != "" {
		mounts = append(mounts, docker.BindMount(spec.WeightsDir, spec.WeightsDir, true))
	}
	if spec.InputsDir != "" {
		mounts = append(mounts, docker.BindMount(spec.InputsDir, "/inputs", true))
	}
	for _, parent := range mounts {
		if parent.Source == spec.InputsDir && spec.SeesOnlyMounts() {
			for _, m := range spec.Inputs.below(parent.Target) {
				mounts = append(mounts, docker.BindMount(m.Source, m.Target, m.ReadOnly))
			}
		}
	}
	if program := processsetup.Getenv(spec.Env, programEnvVar); program != "" {
		if _, err := os.Stat(program); err == nil { // an upgrade may have moved the binary
			mounts = append(mounts, docker.BindMount(program, program, true))
		}
	}
	return mounts
}

// setContainerLimits applies the same resource limits as for a process task. /dev/shm is as large
// as the memory limit and counts toward that limit.
func setContainerLimits(h *docker.HostConfig, spec Spec) {
	h.Memory, h.MemorySwap = spec.MemoryBytes, spec.MemoryBytes
	if h.ShmSize = spec.MemoryBytes; h.ShmSize == 0 {
		h.ShmSize = hostMemoryBytes() / 2
	}
	h.CPUShares = max(2, min(262144, spec.CPUMilli*cgroup.SharesPerCPU/1000))
	h.PidsLimit, h.OomScoreAdj = int64(pidLimit(spec)), oomScore(spec)
}

// hostMemoryBytes returns the host's total memory, or 0 if unknown.
func hostMemoryBytes() int64 {
	var info unix.Sysinfo_t
	if unix.Sysinfo(&info) != nil {
		return 0
	}
	return int64(info.Totalram) * int64(info.Unit)
}

func (t *containerTask) newImageResolver() *container.ImageResolver {
	s := t.shim
	return &container.ImageResolver{Client: t.client, Name: s.spec.Image, Node: s.spec.NodeName, Store: container.ImageStore{Dir: s.spec.ImageStoreDir}, Retry: t.retryTransient, LogNotice: s.logNotice,
		Pinned: cmp.Or(t.resolvedImage, s.spec.PinnedImage), Access: s.spec.Registry,
		SetWaitReason: func(what string) { s.status.update(false, func(st *Status) { st.WaitReason = what }) }}
}

// checkCommandExists returns an error if the task's command is missing or not executable in the
// created container. The check is needed with an init process, because the runtime then reports a
// successful start regardless of the command. Symbolic links are accepted without being followed.
func (t *containerTask) checkCommandExists(ctx context.Context, c docker.ContainerConfig) *startError {
	spec := t.shim.spec
	if len(spec.Command) > 0 && spec.Command[0] == processsetup.Getenv(spec.Env, programEnvVar) {
		return t.checkLauncherRunnable(ctx, spec.Command[0])
	}
	if !c.HostConfig.Init || len(spec.Command) == 0 || spec.UseEntrypoint {
		return nil
	}
	name, candidates := spec.Command[0], []string{spec.Command[0]}
	if !strings.Contains(name, "/") {
		candidates = nil
		for _, dir := range filepath.SplitList(t.searchPath) {
			candidates = append(candidates, filepath.Join("/", dir, name))
		}
	} else if !filepath.IsAbs(name) {
		candidates[0] = filepath.Join("/", c.WorkingDir, name)
	}
	if slices.ContainsFunc(candidates, t.layers.HasExecutable) {
		return nil
	}
	if slices.ContainsFunc(spec.Mounts, spec.needsPin) {
		return nil // the runtime would look up names in the mounts as root
	}
	unusable := false
	for _, path := range candidates {
		mode, err := t.client.StatPath(ctx, t.id, path)
		switch {
		case err != nil && !docker.IsNotFound(err):
			return nil // inconclusive; starting the container will report any problem
		case err != nil:
		case mode.IsDir(), mode.IsRegular() && mode&0o111 == 0:
			unusable = true
		default:
			return nil
		}
	}
	if unusable {
		return newStartError(exitNotExecutable, "command %q is not executable in image %s on node %s", name, spec.Image, spec.NodeName)
	}
	return newStartError(exitNotFound, "command %q was not found in image %s on node %s (PATH=%s)", name, spec.Image, spec.NodeName, t.searchPath)
}

// checkLauncherRunnable returns an error if the llmos binary, which launches MPI ranks, cannot run
// in the image. The binary is mounted into the container and needs the dynamic loader of the C
// library that the binary was built against.
func (t *containerTask) checkLauncherRunnable(ctx context.Context, program string) *startError {
	spec := t.shim.spec
	loader, err := processsetup.ELFInterpreter(program)
	if err != nil {
		return newStartError(ExitCannotStart, "cannot read the llmos binary, which launches the MPI ranks, on node %s: %v", spec.NodeName, err)
	}
	if loader == "" {
		return nil
	}
	if _, err := t.client.StatPath(ctx, t.id, loader); docker.IsNotFound(err) {
		return newStartError(exitNotFound, "the llmos binary, which launches the MPI ranks, cannot run in image %s, because the image has no glibc (%s); "+
			"use an image based on Debian, Ubuntu, Red Hat or a similar distribution", spec.Image, loader)
	}
	return nil // starting the container will report any other problem
}

// containerStartError converts a runtime error from creating or starting a container to a
// user-facing start error.
func containerStartError(err error, spec Spec) *startError {
	name := ""
	if len(spec.Command) > 0 && !spec.UseEntrypoint {
		name = spec.Command[0]
	}
	text, startErr := err.Error(), (*startError)(nil)
	for _, m := range spec.Mounts {
		if message, ok := (container.ErrorContext{Image: spec.Image, Node: spec.NodeName}).ExplainMountError(err, m.Source, m.Target); ok {
			return newStartError(ExitCannotStart, "%s", message)
		}
	}
	switch {
	case errors.As(err, &startErr): // already converted
		return startErr
	case slices.ContainsFunc(spec.Mounts, spec.needsPin) && strings.Contains(text, "/"+pinsDirName+"/") && strings.Contains(text, "does not exist"):
		return newStartError(ExitCannotStart, "the container runtime on node %s cannot see the mounts that the agent creates; "+
			"run the agent in the host's mount namespace, or mount its data directory with shared propagation: %v", spec.NodeName, err)
	case errors.Is(err, context.Canceled):
		return newStartError(ExitCannotStart, "the container start was interrupted")
	case starterror.Classify(err).Source == starterror.Runtime:
		return newStartError(ExitCannotStart, "the container runtime on node %s is not responding: %v", spec.NodeName, err)
	case strings.Contains(text, "executable file not found"), strings.Contains(text, "no such file or directory") && strings.Contains(text, "exec"):
		return newStartError(exitNotFound, "command %q was not found in image %s on node %s, or its interpreter is missing", name, spec.Image, spec.NodeName)
	case strings.Contains(text, "permission denied") && strings.Contains(text, "exec"):
		return newStartError(exitNotExecutable, "command %q is not executable in image %s on node %s", name, spec.Image, spec.NodeName)
	}
	return newStartError(ExitCannotStart, "the container could not be started on node %s: %v", spec.NodeName, err)
}

// containerCgroup returns the path of the memory (v1) or unified (v2) cgroup of process pid. It
// returns "" if the path does not contain the container ID.
func containerCgroup(pid int, container string) string {
	data, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/cgroup")
	for line := range strings.Lines(string(data)) {
		parts := strings.SplitN(strings.TrimSpace(line), ":", 3)
		if len(parts) == 3 && (parts[1] == "memory" || parts[1] == "") && strings.Contains(parts[2], container) {
			return strings.TrimPrefix(parts[2], "/")
		}
	}
	return ""
}

// removeTaskContainer removes the container of the task in dir. It also removes the gang's pause
// container if no other rank uses the pause container.
func removeTaskContainer(ctx context.Context, e *docker.Client, dir string, spec Spec) error {
	_, err := removeContainersByLabel(ctx, e, taskDirLabel, dir, nil)
	if err == nil && spec.Gang != "" {
		err = container.RemoveUnusedPauseContainer(ctx, e, spec.gangContainerName())
	}
	return err
}

// removeContainersByLabel removes the containers with the given label value and returns the number
// removed. If keep is not nil, containers for which keep returns true are skipped.
func removeContainersByLabel(ctx context.Context, e *docker.Client, label, value string, keep func(docker.Container) bool) (n int, err error) {
	found, err := e.ListByLabel(ctx, label, value)
	if err != nil {
		return 0, err
	}
	for _, c := range found {
		if keep != nil && keep(c) {
			continue
		}
		if rerr := e.Remove(ctx, c.ID); rerr != nil {
			err = errors.Join(err, rerr)
			continue
		}
		n++
	}
	return n, err
}
