package taskenv

import (
	"os"
	"path/filepath"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// This file decides where a task finds its volumes. Package agent/volume provides the files.

// VolumesDir returns the parent of the node's volume directories.
func (s Site) VolumesDir() string { return filepath.Join(filepath.Dir(s.TasksDir), "volumes") }

// VolumeRoot returns the directory with the stored files of a volume, given the volume's directory.
func VolumeRoot(volumeDir string) string { return filepath.Join(volumeDir, "files") }

// Volume returns the volume with the given index in the task's assignment.
func (s Site) Volume(a *pb.Assignment, i int) exec.Volume {
	d := a.Volumes[i].GetDefinition()
	return exec.Volume{
		Name:       a.GetRole().GetVolumes()[i].GetName(), // a restore can rename the volume
		Root:       VolumeRoot(filepath.Join(s.VolumesDir(), d.GetId())),
		LimitBytes: d.GetLimitBytes(),
		IsMounted:  s.CanMountWorkdir || RunsInContainer(a),
		IsHome:     i == 0 && ProjectInVolume(a) != "",
		MayBeFull:  a.Volumes[i].UsedBytes > d.GetLimitBytes()/4*3, // the size depends on the file system
	}
}

// ProjectInVolume returns the name of the task's working directory in its first volume. It returns ""
// unless that volume is the task's home directory.
func ProjectInVolume(a *pb.Assignment) string {
	if len(a.GetVolumes()) == 0 {
		return ""
	}
	return a.GetRole().GetVolumes()[0].GetProject()
}

func (s Site) setVolumeEnv(a *pb.Assignment, set func(name, value string)) {
	for i := range a.GetVolumes() {
		v := s.Volume(a, i)
		set(taskconventions.VolumeEnvName(v.Name), v.Path())
	}
}

// configureVolumes adds the task's volumes to spec.
func (s Site) configureVolumes(a *pb.Assignment, spec *exec.Spec) error {
	if len(a.GetVolumes()) == 0 {
		return nil
	}
	for i, mount := range a.GetRole().GetVolumes() {
		v := s.Volume(a, i)
		spec.Volumes = append(spec.Volumes, v)
		spec.VisiblePaths = append(spec.VisiblePaths, v.Dir())
		if !RunsInContainer(a) {
			continue
		}
		spec.Mounts = append(spec.Mounts, exec.Mount{Source: v.Dir(), Target: v.Path()})
		if mount.Path != "" {
			spec.Mounts = append(spec.Mounts, exec.Mount{Source: v.Dir(), Target: mount.Path})
		}
	}
	if project := ProjectInVolume(a); project != "" {
		spec.Workdir = filepath.Join(spec.Volumes[0].Path(), project)
	}
	return os.MkdirAll(exec.VolumeMountsDir(s.TaskDir(a.GetTask().GetId())), 0o755)
}
