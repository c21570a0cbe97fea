package controller

import (
	"fmt"
	"slices"
	"time"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// This file imports the images that the steps of a running Slurm job name. The nodes ask again every second, so a new
// leader needs no record of their requests.

const (
	stepRequestLifetime = 3 * time.Second
	maxImagesPerJob     = 64
)

// stepRequests are the running jobs that need one import.
type stepRequests struct {
	waiting     []string // IDs of the jobs for the next call
	served      []string // those of the current call
	askedUntil  time.Duration
	failedUntil time.Duration // until then, every node of a gang gets the same final problem
}

// RequestStepImage returns an image for a step of a task, or else requests its import.
func (c *Controller) RequestStepImage(taskID, name string) *pb.StepImageResponse {
	t := c.st.Task(taskID)
	j := c.st.Job(t.GetJobId())
	if j.GetSpec().GetSlurm() == nil || !c.st.Supports(stateversion.PinnedImages) {
		return &pb.StepImageResponse{Problem: "llmos imports images only for Slurm jobs, and after llmos upgrade finish", IsFinal: true}
	}
	node := c.st.Node(t.NodeId)
	record := state.FindImageRecord(c.st.Job, j)
	pinned := record.Find(name)
	if ref := state.ImageContentFor(pinned, node); ref != nil && c.areReachable([]*pb.ArtifactRef{ref}) {
		return &pb.StepImageResponse{Content: c.imageInput(name, ref, t.NodeId)}
	}
	if pinned == nil && len(record.Images()) >= maxImagesPerJob {
		return &pb.StepImageResponse{Problem: fmt.Sprintf("a job can use at most %d images", maxImagesPerJob), IsFinal: true}
	}
	// The result replaces the job's record, so it must keep the architectures of the job's other nodes.
	architectures := append(slices.Clone(pinned.GetArchitectures()), node.GetEngine().GetSandboxArchitecture())
	slices.Sort(architectures)
	m := c.images.findOrAdd(c.newImportKey(j, name, pinned, slices.Compact(architectures)))
	m.steps.askedUntil = c.now + stepRequestLifetime
	if c.now < m.steps.failedUntil {
		return &pb.StepImageResponse{Problem: m.lastProblem, IsFinal: true}
	}
	isServed := m.isActive() && slices.Contains(m.steps.served, j.Id)
	if !isServed && !slices.Contains(m.steps.waiting, j.Id) && len(m.steps.waiting) < maxJobsPerImport {
		m.steps.waiting = append(m.steps.waiting, j.Id)
	}
	if m.failures > 0 {
		return &pb.StepImageResponse{Problem: m.lastProblem}
	}
	return &pb.StepImageResponse{}
}
