package controller

import (
	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/proto/taskconventions"
)

// A task whose container runtime pulls the image waits at the start barrier until its image is the job's pinned image.
// Without an import, the first gang that is ready pins the image. An agent fails a task that has resolved another one, and the
// next attempt pulls the pinned digest.

// pinnedImage returns the image that a task must run, or nil. canPin is false unless a container runtime resolves the
// task's image.
func (c *Controller) pinnedImage(t *pb.Task) (image *pb.FoundImage, canPin bool) {
	j := c.st.Job(t.GetJobId())
	name := state.RegistryImage(j.GetSpec(), t.GetRole())
	if name == "" || !c.st.Supports(stateversion.PinnedImages) {
		return nil, false
	}
	pinned := state.FindImageRecord(c.st.Job, j).Find(name)
	return pinned.GetImage(), state.ImageContentFor(pinned, c.st.Node(t.NodeId)) == nil
}

// checkGangImages reports whether each held task of a ready gang has the pinned image. It sends that image to the others.
// If the job has none, it proposes the image of the lowest rank, and the gang is checked again after the commit.
func (c *Controller) checkGangImages(j *pb.Job) bool {
	match := true
	for t := range c.st.JobTasks(j.Id, j.Epoch) {
		pinned, canPin := c.pinnedImage(t)
		if !canPin || t.State != pb.TaskState_TASK_STATE_ASSIGNED {
			continue
		}
		s := c.sessions[t.NodeId]
		switch k := s.tasks[t.Id]; {
		case pinned == nil && state.CanPinImage(k.image):
			report := &pb.TaskReport{TaskId: t.Id, Epoch: t.Epoch, State: t.State, Ready: true, Image: k.image}
			c.reports.add(&queuedReport{node: t.NodeId, kind: reportImage, reports: []*pb.TaskReport{report}})
			return false
		case pinned != nil && k.image != nil && !stored.IsSameImage(k.image, pinned):
			match = false
			k.hasOtherImage = true
			c.markSessionDirty(s)
		}
	}
	return match
}

// assignImage adds what a task needs to get its image.
func (c *Controller) assignImage(a *pb.Assignment, j *pb.Job) {
	a.Image, _ = c.pinnedImage(a.Task)
	pinned := state.FindImageRecord(c.st.Job, j).Find(a.Role.GetImage())
	ref := state.ImageContentFor(pinned, c.st.Node(a.Task.NodeId))
	if ref == nil {
		a.HasRegistryLogins = access.FindRegistryLogins(c.st, j, a.Task.Role) != nil
		return
	}
	a.ImageContent = c.imageInput(pinned.Name, ref, a.Task.NodeId)
}

func (c *Controller) imageInput(name string, ref *pb.ArtifactRef, nodeID string) *pb.AssignedInput {
	return &pb.AssignedInput{Path: taskconventions.ImageContentName, Name: name, Content: c.planner.VersionHolding(ref, nodeID)}
}
