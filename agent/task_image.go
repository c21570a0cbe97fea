package agent

import (
	"context"
	"fmt"
	"runtime"

	"llmos/agent/exec"
	"llmos/agent/exec/container"
	"llmos/agent/image"
	"llmos/agent/importer"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/proto/taskconventions"
)

// This file selects the container image of a task. See "Images" in agent/exec/DESIGN.md.

// unpackImage gets the files of an imported image. It must precede every stage that creates files for the image's user.
func (s *taskStart) unpackImage(ctx context.Context) error {
	a := s.assignment
	if a.GetImageContent() == nil {
		return nil
	}
	name := a.GetRole().GetImage()
	defer s.reportIfSlow(s.taskID(), unpackNoticeDelay, "preparing image "+name+" on node "+s.site.NodeName)()
	if err := s.site.MakeTaskDir(s.taskID()); err != nil {
		return err
	}
	dir, err := s.content.UnpackImage(ctx, a)
	if err != nil {
		return err
	}
	if s.imageRoot, s.imageConfig, err = image.Open(dir); err != nil {
		return fmt.Errorf("cannot read the configuration of image %s: %w", name, err)
	}
	return exec.RecordImageUser(s.site.TaskDir(s.taskID()), s.imageRoot, s.imageConfig, s.site.RunAsUser(a))
}

// applyImageConfig must follow every stage that changes the command or the environment.
func (s *taskStart) applyImageConfig(context.Context) error {
	if s.spec.Imported == nil {
		return nil
	}
	return s.spec.UseImage(s.site.TaskDir(s.taskID()), s.imageRoot, s.imageConfig)
}

// selectImage gives the shim the job's pinned image, and the task's rights to registries. It must follow injectSecrets.
func (s *taskStart) selectImage(ctx context.Context) error {
	a, spec := s.assignment, &s.spec
	spec.Registry.Queue = a.GetQueue()
	spec.Registry.IsRestricted = a.GetStanding().GetConfined() && !s.site.SharesRegistryLogins(a.GetQueue())
	spec.PinnedImage = container.ResolvedImage{ID: a.GetImage().GetId(), Reference: a.GetImage().GetReference()}
	// Apptainer does not report the digest of an image that it pulls.
	if spec.ApptainerPath == "" || taskconventions.IsImageFile(spec.Image) || a.GetImage() != nil {
		return nil
	}
	warn := func(text string) { spec.InputWarnings = append(spec.InputWarnings, text) }
	ctx, cancel := context.WithTimeout(ctx, image.ResolveTimeout)
	defer cancel()
	repository := image.Repository{Image: spec.Image, Queue: a.GetQueue(), Login: spec.Registry.FindLogin(ctx, spec.Image, warn)}
	repository.Transport = importer.Transport(ctx, false, nil)
	digest, _, err := repository.Resolve(ctx, []string{runtime.GOARCH})
	if err != nil { // Apptainer may have the image in its cache, or may know a mirror
		warn("cannot pin image " + spec.Image + ", so later tasks of the job may run another version: " + err.Error())
		return nil
	}
	spec.PinnedImage.Reference = taskconventions.ImageRepository(spec.Image) + "@" + digest
	return nil
}

// resolvedImage returns the image that a ready task has prepared, or nil.
func (t *task) resolvedImage() *pb.FoundImage {
	if t.image == nil {
		return nil
	}
	return &pb.FoundImage{Id: t.image.ID, Reference: t.image.Reference}
}

// rejectOtherImage fails a held task whose image is not the one that its job has pinned in a.
func (t *task) rejectOtherImage(a *pb.Assignment) {
	if t.handle == nil || t.image == nil || !a.GetHold() || a.Image == nil || stored.IsSameImage(t.resolvedImage(), a.Image) {
		return
	}
	t.handle.Reject("the node had another version of image " + a.GetRole().GetImage() + " than the job's, which is " + a.Image.Reference)
}
