package taskenv

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
	"llmos/proto/taskconventions"
)

// stepRuntime returns the path of the Apptainer binary for the containers of the task's steps, or "".
func (s Site) stepRuntime(a *pb.Assignment) string {
	if !a.GetSlurm() || RunsInContainer(a) || s.Node == nil {
		return ""
	}
	return s.Node().GetEngine().GetFileRunner()
}

// ImportsStepImage reports whether the task's steps run an image in the agent's sandbox. A task with a restricted network
// must not send requests to a registry through an import.
func (s Site) ImportsStepImage(a *pb.Assignment, image string) bool {
	hasSandbox := s.Node != nil && s.Node().GetEngine().GetSandboxArchitecture() != ""
	return hasSandbox && !taskconventions.IsImageFile(image) && a.GetNetwork() == pb.NetworkReach_NETWORK_REACH_ALL
}

// configureStepContainers lets a later container mount its image with FUSE.
func (s Site) configureStepContainers(a *pb.Assignment, spec *exec.Spec) {
	spec.NestsContainers = a.GetStanding().GetNestedContainers() && !RunsInContainer(a)
	if spec.NestsContainers || s.stepRuntime(a) != "" {
		spec.HidesFUSE = !spec.NestsContainers && !slices.Contains(spec.AllowedDevices, "/dev/fuse")
		spec.AllowedDevices = append(slices.Clip(spec.AllowedDevices), "/dev/fuse")
	}
}

// StepContainer checks a task's request for a container by the rules for a container job.
func (s Site) StepContainer(a *pb.Assignment, req slurm.ContainerRequest) (c exec.StepContainer, err error) {
	if !a.GetSlurm() || RunsInContainer(a) {
		return c, slurm.ErrContainerInImage
	}
	c = exec.StepContainer{ApptainerPath: s.stepRuntime(a), Image: req.Image, Args: []string{slurm.NodeCommand, slurm.ContainerArgument, req.Socket}}
	if c.ApptainerPath == "" && !s.ImportsStepImage(a, req.Image) {
		return c, fmt.Errorf("--container-image: node %s has no Apptainer; ask an administrator to install it, or use #LLMOS image", s.NodeName)
	}
	if req.Image == "" {
		return c, errors.New("--container-image: the image is empty")
	}
	if req.Layer > 0 {
		c.Layer = slurm.LayerDirName(req.Layer)
		c.KeepsLayer = req.IsNamed
	}
	job := proto.CloneOf(a)
	job.Role.Image = req.Image
	job.Role.Mounts = nil
	for _, m := range req.Mounts {
		if !filepath.IsAbs(m.Source) || !filepath.IsAbs(m.Target) || filepath.Clean(m.Target) == "/" {
			return c, fmt.Errorf("--container-mounts: cannot mount %q at %q; use absolute paths, and a target other than /", m.Source, m.Target)
		}
		job.Role.Mounts = append(job.Role.Mounts, &pb.MountSpec{Source: m.Source, Target: m.Target, ReadOnly: m.ReadOnly})
	}
	if err := s.checkImageFile(job); err != nil {
		return c, fmt.Errorf("--container-image: %w", err)
	}
	if c.Mounts, err = s.resolveMounts(job); err != nil {
		return c, fmt.Errorf("--container-mounts: %w", err)
	}
	c.Mounts = s.withNodeMounts(c.Mounts)
	return c, nil
}
