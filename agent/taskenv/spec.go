package taskenv

import (
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"llmos/agent/exec"
	"llmos/agent/exec/container"
	"llmos/agent/exec/processsetup"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// ExpandEnvReferences expands ${NAME} references to llmos variables in the command and in the job's
// environment variables. It must be called after all variables are set. A shell command is left for
// the shell to expand, so that a value is never parsed as code. In the script of any other shell
// invocation, such as bash -lc, only the parameters of a sweep are left for the shell.
func ExpandEnvReferences(spec *exec.Spec) {
	values := make(map[string]string, len(spec.Env))
	for _, v := range spec.Env {
		if name, value, _ := strings.Cut(v, "="); taskconventions.IsReservedEnv(name) {
			values[name] = value
		}
	}
	for _, v := range spec.GPUVariables {
		values[v.Name] = processsetup.GPUPlaceholder(v.Name)
	}
	lookup := func(name string) (string, bool) {
		value, set := values[name]
		switch {
		case set:
			return value, true
		case name == localRankEnvVar:
			// unset if the program starts its own workers; the program itself is the first
			return "0", true
		case name == localWorldSizeEnvVar:
			return "1", true
		case name == cudaVisibleEnvVar: // unset for AMD GPUs, which HIP numbers from 0
			return formatIndexList(strings.Count(values["LLMOS_DEVICES"], ",") + 1), true
		}
		return "", false
	}
	if wrapper, own := unwrapRayCommand(spec.Command); !taskconventions.IsShellCommand(own) {
		command := make([]string, len(own))
		scripts := taskconventions.ShellScriptIndexes(own)
		for i, arg := range own {
			command[i] = taskconventions.ExpandEnv(arg, func(name string) (string, bool) {
				if slices.Contains(scripts, i) && taskconventions.IsParameterEnv(name) {
					return "", false
				}
				return lookup(name)
			})
		}
		spec.Command = append(wrapper, command...)
	}
	for i, v := range spec.Env {
		if name, value, _ := strings.Cut(v, "="); !taskconventions.IsReservedEnv(name) {
			spec.Env[i] = name + "=" + taskconventions.ExpandEnv(value, lookup)
		}
	}
	updateNodeVariables(spec.Env)
}

// updateNodeVariables makes the checksums in the list of the node's variables match their values in env.
func updateNodeVariables(env []string) {
	const prefix = taskconventions.EnvNodeVariables + "="
	for i, v := range env {
		if list, isList := strings.CutPrefix(v, prefix); isList {
			names := taskconventions.NodeVariableNames(list)
			env[i] = prefix + taskconventions.FormatNodeVariables(names, func(name string) string { return processsetup.Getenv(env, name) })
		}
	}
}

// writeAttemptKey writes the attempt key to a read-only file in the task directory and returns the
// file's path. It removes an existing file first, because only root can overwrite a read-only file.
func (s Site) writeAttemptKey(a *pb.Assignment) (string, error) {
	path := filepath.Join(s.TaskDir(a.GetTask().GetId()), attemptKeyFile)
	err := os.RemoveAll(path)
	if err == nil {
		err = os.WriteFile(path, []byte(hex.EncodeToString(a.GetAttemptKey())), 0o400)
	}
	if err != nil {
		return "", fmt.Errorf("write the attempt's key: %w", err)
	}
	return path, nil
}

// Prepare creates the task directory, the attempt key file and the job's shared directory, and
// returns the spec for the shim.
func (s Site) Prepare(a *pb.Assignment, localWorld int) (exec.Spec, error) {
	record, err := s.linkSeparateProcessDir(a)
	if err != nil {
		return exec.Spec{}, err
	}
	dir, role := s.TaskDir(a.GetTask().GetId()), a.GetRole()
	if err := s.MakeTaskDir(a.GetTask().GetId()); err != nil {
		return exec.Spec{}, err
	}
	key, err := s.writeAttemptKey(a)
	if err != nil {
		return exec.Spec{}, err
	}
	s.ensureShortLink(dir)
	s.attachCache(a)
	owned := []string{key}
	if usesRay(a) {
		token, err := s.writeRayToken(a)
		if err != nil {
			return exec.Spec{}, err
		}
		owned = append(owned, token)
	}
	pythonDir, isShared := s.pythonDir(a)
	if !isShared {
		if err := installPythonFiles(pythonDir); err != nil {
			return exec.Spec{}, fmt.Errorf("cannot write the Python SDK for the task: %w", err)
		}
	}
	if s.SharedDir != "" && s.omittedMount(a) == "" {
		needsChown, err := s.prepareJobDir(a)
		if err != nil {
			return exec.Spec{}, err
		}
		if needsChown {
			owned = append(owned, s.sharedJobDir(a))
		}
	}
	saveDir := ""
	if path := a.GetCheckpoint().GetPath(); !UsesPrivateCheckpointDir(a) && path != "" {
		// The checkpoint saver reports an invalid path.
		saveDir, _ = RelPathWithin(s.Workdir(a), path)
	}
	res := role.GetResources()
	network := s.readTaskNetwork(a)
	spec := exec.Spec{
		CheckpointDir: saveDir, CreateCheckpointDir: UsesPrivateCheckpointDir(a), WaitForRelease: a.GetHold(), SharedDirs: s.mpsSharedDirs(a),
		TaskID: a.GetTask().GetId(), NodeName: s.NodeName, Command: s.buildCommand(a), Env: s.buildEnvOnNetwork(a, network, localWorld),
		Workdir: role.GetWorkdir(), User: s.RunAsUser(a), OwnedPaths: owned, StopSignal: role.GetStopSignal(), GraceMS: role.GetGraceMs(),
		MemoryBytes: a.GetAllocation().GetMemoryBytes(), CPUMilli: a.GetAllocation().GetCpuMilli(), LogMaxBytes: role.GetLogMaxBytes(),
		DiskBytes: res.GetDiskBytes(), PIDLimit: int(res.GetPids()), JobDir: s.sharedJobDir(a),
		AllowedDevices: s.AllowedDevices, HiddenDir: s.HiddenDir, NodeID: s.NodeID, Confined: a.GetStanding().GetConfined(), AllowedHosts: s.allowedNetworkHosts(a),
		CacheDir: attachedCacheDir(dir), ShortDir: s.shortPathIfLinked(dir), RecordDir: record, Leased: a.GetLease() != pb.LeaseMode_LEASE_MODE_UNSPECIFIED || a.GetSpareOf() != "",
	}
	spec.PythonDir = pythonDir
	spec.Umask = role.GetUmask()
	if err := s.writeNCCLConf(a, network, localWorld, &spec); err != nil {
		return spec, err
	}
	// Reused processes would carry the metrics of one task into the next.
	spec.ReadsTrainerOutput = a.GetAutoMetrics() != pb.AutoMetrics_AUTO_METRICS_UNSPECIFIED && record == ""
	if RunsInContainer(a) {
		if err := s.configureContainer(a, &spec); err != nil {
			return spec, err
		}
	}
	if len(a.GetAllocation().GetDevices()) > 0 {
		if err := s.configureDevices(a, &spec); err != nil {
			return spec, err
		}
	}
	if err := s.configureSandbox(a, localWorld, &spec); err != nil {
		return spec, err
	}
	if err := s.configureVolumes(a, &spec); err != nil {
		return spec, err
	}
	s.configureStepContainers(a, &spec)
	s.configureStableWorkdir(a, &spec)
	s.configureForwards(a, &spec)
	s.configureGuard(a, &spec)
	return spec, s.configureAPISocket(a, &spec)
}

// configureContainer configures spec to run the task in a container of the role's image.
func (s Site) configureContainer(a *pb.Assignment, spec *exec.Spec) (err error) {
	dir, role := s.TaskDir(a.GetTask().GetId()), a.GetRole()
	if spec.Mounts, err = s.resolveMounts(a); err != nil {
		return err
	}
	spec.Mounts = append(spec.Mounts, s.replaceableJobDirMount(a)...)
	if at := containerCheckpointPath(a); at != "" {
		spec.Mounts = append(spec.Mounts, exec.Mount{Source: exec.DefaultCheckpointDir(dir), Target: at})
	}
	spec.Mounts = s.withNodeMounts(spec.Mounts)
	spec.Image, spec.RuntimeSocket, spec.UseEntrypoint = role.GetImage(), s.RuntimeSocket, len(role.GetArgs()) > 0
	if a.GetImageContent() != nil {
		spec.Imported = &exec.ImportedImage{} // a later stage of the start fills it
	} else if spec.ApptainerPath, err = s.apptainerForImage(spec.Image); err != nil {
		return err
	}
	if spec.SeesOnlyMounts() { // Apptainer runs in the task sandbox, which hides the directories
		if spec.Mounts, err = s.hideOtherJobDirs(a, spec.Mounts); err != nil {
			return fmt.Errorf("hide the directories of other jobs: %w", err)
		}
	}
	if err := s.checkImageFile(a); err != nil {
		return err
	}
	spec.PrivatePaths = s.hiddenPaths()
	if s.SharedDir != "" && spec.User != "" {
		spec.RealSharedDir = s.realSharedDir()
	}
	if spec.UsesContainerRuntime() && len(spec.AllowedHosts) > 0 {
		return fmt.Errorf("queue %s restricts the network access of its tasks, which llmos cannot enforce in Docker or Podman containers", a.GetQueue())
	}
	if spec.ApptainerPath != "" {
		// Apptainer mounts the image with FUSE; the copy limits this to one task.
		spec.AllowedDevices = append(slices.Clone(s.AllowedDevices), "/dev/fuse")
	}
	if spec.UseEntrypoint {
		spec.Command = slices.Clone(role.GetArgs())
	}
	if s.Workdir(a) != exec.HomeDir(dir) {
		// The working directory is mounted from the host, so nothing needs to be copied out.
		spec.CheckpointDir = ""
		return nil
	}
	for _, out := range slices.Concat(a.GetOutputs(), a.GetOutputParts()) {
		spec.Results = append(spec.Results, out.GetPath())
	}
	return nil
}

// DeviceIDs returns the IDs of the task's allocated devices.
func DeviceIDs(a *pb.Assignment) []string {
	grants := a.GetAllocation().GetDevices()
	ids := make([]string, len(grants))
	for i, g := range grants {
		ids[i] = g.GetDeviceId()
	}
	return ids
}

// RunsInContainer reports whether the task runs in a container.
func RunsInContainer(a *pb.Assignment) bool { return a.GetRole().GetImage() != "" }

// usesDockerOrPodman reports whether a daemon runs the task, outside the task sandbox.
func (s Site) usesDockerOrPodman(a *pb.Assignment) bool {
	apptainer, _ := s.apptainerForImage(a.GetRole().GetImage()) // Prepare reports the error
	return RunsInContainer(a) && a.GetImageContent() == nil && apptainer == ""
}

// SharesRegistryLogins reports whether the members of a queue may use the node's registry logins and images.
func (s Site) SharesRegistryLogins(queue string) bool {
	return slices.ContainsFunc(s.RegistryQueues, func(above string) bool {
		return above == "/" || strings.HasPrefix(queue+"/", above+"/")
	})
}

// HasCDIForAllGPUs reports whether the sandbox can give each NVIDIA GPU of the node to an image.
func (s Site) HasCDIForAllGPUs() bool {
	var ids, files []string
	for _, d := range s.Node().GetDevices() {
		own := s.deviceFiles([]string{d.Id})
		if slices.ContainsFunc(own, container.IsNVIDIADeviceFile) && d.Health != pb.DeviceHealth_DEVICE_HEALTH_GONE {
			ids = append(ids, d.Id)
			files = append(files, own[0])
		}
	}
	_, missing := container.FindCDIEdits(container.CDIDirs, files, ids)
	return missing == ""
}

// apptainerForImage returns the path of the Apptainer binary that runs image, or "" if Docker or
// Podman runs it.
func (s Site) apptainerForImage(image string) (string, error) {
	var engine *pb.ContainerEngine
	if s.Node != nil {
		engine = s.Node().GetEngine()
	}
	switch {
	case taskconventions.IsImageFile(image) && engine.GetFileRunner() == "":
		return "", fmt.Errorf("image %s is an image file, which requires Apptainer, but node %s has no Apptainer", image, s.NodeName)
	case taskconventions.IsImageFile(image) || engine.GetKind() != "" && engine.GetSocket() == "":
		return engine.GetFileRunner(), nil
	}
	return "", nil
}
