package controller

import (
	"bytes"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file passes the early files of a trainer on to the replicas that follow it. See pb.EarlyWeights. A new
// leader forgets the files, and the replicas then fetch them with the version.

// maxEarlyReplicas limits the replicas of a service that gets early files. For each file, the leader sends every
// replica an assignment and a route.
const maxEarlyReplicas = 64

// earlyWeights is what one replica may fetch before its service has the next version.
type earlyWeights struct {
	source   string // ID of the trainer's node
	files    [][]byte
	artifact string
	base     []byte // digest of the version that the replica serves
	isSent   bool
}

func (e *earlyWeights) isUnsent() bool { return e != nil && !e.isSent }

// forwardEarlyWeights assigns the files to the services that will get an offer when the checkpoint is complete.
func (c *Controller) forwardEarlyWeights(node string, early *pb.EarlyWeights) {
	trainer := c.st.Task(early.TaskId)
	if trainer.GetNodeId() != node || !state.IsTaskLive(trainer.GetState()) {
		return
	}
	for service := range c.st.Services() {
		follows := service.Spec.Service.GetWeights().GetJob() == trainer.JobId && service.Serving.GetWeights() != nil
		if !follows {
			continue
		}
		replicas := slices.Collect(c.st.Replicas(service.Id))
		if len(replicas) > maxEarlyReplicas || !c.st.AcceptsWeightsOffer(service, c.wallClockMS()) {
			continue
		}
		for _, r := range replicas {
			t := c.st.Task(state.TaskID(r.Id, r.Epoch, 0))
			s := c.sessions[t.GetNodeId()]
			if s == nil || s.node == node || !t.Ready || s.tasks[t.Id] == nil {
				continue
			}
			target, next := c.taskWeights(t)
			if target == nil || next != nil {
				continue
			}
			s.tasks[t.Id].early = &earlyWeights{source: node, files: early.FilesSha256, artifact: state.WeightsArtifact(service),
				base: target.Content.ManifestSha256}
			c.markSessionDirty(s)
		}
	}
}

// assignEarlyWeights adds the task's early files to w, which may be nil. The files are outdated once the task has
// another version to fetch or to serve.
func (at *agentTask) assignEarlyWeights(w *pb.AssignedWeights) {
	if at.early == nil {
		return
	}
	if w == nil || w.Next != nil || !bytes.Equal(w.Target.Version.Content.ManifestSha256, at.early.base) {
		at.early = nil
		return
	}
	w.EarlyFilesSha256 = at.early.files
	w.EarlyArtifact = at.early.artifact
	at.early.isSent = true
}

// findEarlyWeights returns the early files of a node's task that include the given digest, or nil.
func (c *Controller) findEarlyWeights(s *session, digest []byte) *earlyWeights {
	for t := range c.st.NodeTasks(s.node) {
		at := s.tasks[t.Id]
		if at == nil || at.early == nil || !state.IsTaskLive(t.State) {
			continue
		}
		if slices.ContainsFunc(at.early.files, func(file []byte) bool { return bytes.Equal(file, digest) }) {
			return at.early
		}
	}
	return nil
}
