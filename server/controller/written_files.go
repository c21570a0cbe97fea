package controller

import (
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// maxArtifactsForWrittenFiles is the number of artifacts from which the written files of batch jobs
// only stay on their nodes. The rest of the cluster's limit is left to the artifacts that users name.
const maxArtifactsForWrittenFiles = 10_000

// assignWrittenFiles tells a task whether to store the files that it writes. A shell or notebook
// also gets the files of its previous attempt.
func (c *Controller) assignWrittenFiles(a *pb.Assignment, job *pb.Job) {
	if a.Role.GetWorkdir() != "" || state.HasHomeVolume(job.Spec) || job.Replica != nil || a.SpareOf != "" {
		return
	}
	a.JobSubmittedMs = job.SubmittedMs
	if !taskconventions.IsInteractive(a.Role.GetCommand(), a.Role.GetPorts()) {
		a.TooManyArtifacts = c.st.ArtifactCount() >= maxArtifactsForWrittenFiles
		return
	}
	for _, v := range slices.Backward(c.st.WrittenFiles(job, a.Task.Rank)) {
		if v.Epoch >= a.Task.Epoch || len(v.NodeIds) == 0 {
			continue
		}
		// The version includes the files of any job that this job continues.
		a.Inputs = slices.DeleteFunc(a.Inputs, func(in *pb.AssignedInput) bool { return in.Path == taskconventions.WrittenFilesInput })
		content := c.planner.VersionHolding(&pb.ArtifactRef{Name: v.Artifact, Version: v.Version}, a.Task.NodeId)
		a.Inputs = append(a.Inputs, &pb.AssignedInput{Path: taskconventions.WrittenFilesInput, Name: "files of " + job.Id, Content: content})
		return
	}
}

// explainWaitForFiles returns why a shell or notebook must not restart yet, or nil. A node that has
// returned stores the files of a lost task before it releases the task's resources.
func (c *Controller) explainWaitForFiles(job *pb.Job) *pb.Explanation {
	if job.Epoch == 0 || !state.RestoresWrittenFiles(job) {
		return nil
	}
	for task := range c.st.JobTasks(job.Id, job.Epoch) {
		if c.st.Allocation(task.Id) != nil && c.sessions[task.NodeId] != nil {
			return &pb.Explanation{Reason: "waiting for the previous attempt to store its files", Remedy: "no action is needed"}
		}
	}
	return nil
}
