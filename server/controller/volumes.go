package controller

import (
	"cmp"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/server/scheduler"
)

// This file decides which pending job gets a volume next, and tells the nodes about their leases. See
// agent/volume/DESIGN.md.

// unavailableVolume returns a volume that no task of j can get now, or nil.
func (c *Controller) unavailableVolume(j *pb.Job) *pb.Volume {
	for _, m := range state.VolumeMounts(j.Spec) {
		v := c.st.Volume(m.Id)
		if isAvailable, _ := state.VolumeAvailability(c.st, v); !isAvailable {
			return v
		}
	}
	return nil
}

// keepsPlaceInVolumeLines reports whether a job that waits for some of its volumes keeps later jobs from
// the others. Otherwise jobs with fewer volumes could overtake it forever. The job gives way while a writer
// may never finish, or may wait for one of those later jobs.
func (c *Controller) keepsPlaceInVolumeLines(j *pb.Job) bool {
	mounts := state.VolumeMounts(j.Spec)
	return len(mounts) > 1 && !slices.ContainsFunc(mounts, func(m *pb.VolumeMount) bool {
		v := c.st.Volume(m.Id)
		switch state.StatusOfVolume(c.st, v) {
		case pb.VolumeStatus_VOLUME_STATUS_IDLE, pb.VolumeStatus_VOLUME_STATUS_STORING, pb.VolumeStatus_VOLUME_STATUS_FULL:
			return false
		case pb.VolumeStatus_VOLUME_STATUS_IN_USE:
			writer := c.st.Job(v.Writer.JobId)
			return writer == nil || state.IsReplica(writer) || len(writer.Spec.May) > 0 || writer.Spec.Roles[0].IdleAfterMs > 0
		}
		return true
	})
}

// explainWaitForVolume returns why j cannot get one of its volumes now, or nil.
func (c *Controller) explainWaitForVolume(j *pb.Job) *pb.Explanation {
	if v := c.unavailableVolume(j); v != nil {
		return state.ExplainVolume(c.st, v)
	}
	wait, isWaiting := c.planning.volumeWaits[j.Id]
	if !isWaiting || c.st.Job(wait.forJob).GetState() != pb.JobState_JOB_STATE_PENDING {
		return nil
	}
	return &pb.Explanation{
		Reason: fmt.Sprintf("job %s is next in line for volume %s", wait.forJob, wait.volume),
		Remedy: "to see why that job is pending, run: llmos why " + wait.forJob,
	}
}

// explainDryRunVolumes returns why a new job of user could not get one of its volumes now, or nil.
func (c *Controller) explainDryRunVolumes(spec *pb.JobSpec, user string) *pb.Explanation {
	for _, m := range state.VolumeMounts(spec) {
		v := cmp.Or(c.st.Volume(m.Id), c.st.FindVolume(m.Name, state.JobQueue(spec), user))
		if v == nil {
			continue
		}
		if isAvailable, _ := state.VolumeAvailability(c.st, v); !isAvailable {
			return state.ExplainVolume(c.st, v)
		}
	}
	return nil
}

// volumeWait names the job that is ahead of another job in the line for a volume.
type volumeWait struct {
	forJob string
	volume string // name
}

// takeVolumeTurns returns the candidates that may compete for the nodes, and the waits of the others by
// job ID. A candidate with an unavailable volume only keeps its place in the lines, and the caller skips it.
//
// Normally one job competes for each volume. Otherwise every waiting job could preempt others or rent a
// host. A job that the last plan could not start holds back only the jobs with the same needs, because it
// may never start. If a plan then places two jobs, the state machine rejects the second one.
func takeVolumeTurns(candidates []*jobEntry, last *scheduler.Plan) (admitted []*jobEntry, waits map[string]volumeWait) {
	if len(candidates) == 0 {
		return nil, nil
	}
	// A job with a claim has already caused preemptions. The order of submission breaks ties.
	slices.SortStableFunc(candidates, func(a, b *jobEntry) int {
		return cmp.Or(cmp.Compare(b.job.Spec.Priority, a.job.Spec.Priority), cmp.Compare(claimRank(a.job), claimRank(b.job)))
	})
	waits = map[string]volumeWait{}
	lines := map[string][]*pb.Job{} // the admitted jobs, by volume ID
	findWait := func(j *pb.Job) (volumeWait, bool) {
		for _, m := range state.VolumeMounts(j.Spec) {
			for _, ahead := range lines[m.Id] {
				if !isBlockedInPlan(ahead, last) || haveSameNeeds(ahead, j) {
					return volumeWait{forJob: ahead.Id, volume: m.Name}, true
				}
			}
		}
		return volumeWait{}, false
	}
	for _, e := range candidates {
		if wait, mustWait := findWait(e.job); mustWait {
			waits[e.job.Id] = wait
			continue
		}
		for _, m := range state.VolumeMounts(e.job.Spec) {
			lines[m.Id] = append(lines[m.Id], e.job)
		}
		admitted = append(admitted, e)
	}
	return admitted, waits
}

// isBlockedInPlan reports whether a plan, which may be nil, has left j pending without a claim.
func isBlockedInPlan(j *pb.Job, plan *scheduler.Plan) bool {
	if plan == nil || j.Claim != nil {
		return false
	}
	position, _ := plan.QueuePosition(j.Id)
	return position > 0
}

// haveSameNeeds reports whether the scheduler can start either both of two jobs with volumes or neither.
func haveSameNeeds(a, b *pb.Job) bool {
	needs := func(j *pb.Job) *pb.JobSpec {
		role := j.Spec.Roles[0]
		return &pb.JobSpec{
			Queue:       j.Spec.Queue,
			Reservation: j.Spec.Reservation,
			Placement:   j.Spec.Placement,
			NoPreempt:   j.Spec.NoPreempt,
			TimeLimitMs: j.Spec.TimeLimitMs,
			Roles:       []*pb.RoleSpec{{Resources: role.Resources, Image: role.Image, User: role.User, Volumes: role.Volumes}},
		}
	}
	return a.User == b.User && (a.Spec == b.Spec || proto.Equal(needs(a), needs(b)))
}

func claimRank(j *pb.Job) int {
	if j.Claim != nil {
		return 0
	}
	return 1
}

// assignedVolumes returns the leases of a task.
func (c *Controller) assignedVolumes(t *pb.Task, role *pb.RoleSpec) (all []*pb.AssignedVolume) {
	for _, m := range role.GetVolumes() {
		v := c.st.Volume(m.Id)
		assigned := &pb.AssignedVolume{Definition: v.GetDefinition(), Index: c.st.Index()}
		assigned.Generation = compat.ClusterGeneration(c.st.Cluster()).Number
		all = append(all, assigned)
		switch {
		case v.GetWriter().GetTaskId() != t.Id:
			assigned.Obstacle = "the task's lease has ended"
			continue
		case !state.IsVolumeConfirmed(c.st, v): // the task may have run already, and other tasks after it
			assigned.Obstacle = "the cluster was restored before the task started"
			continue
		}
		assigned.Lease = v.Lease
		assigned.UsedBytes = v.UsedBytes
		assigned.Warning = state.DescribeUncleanVolume(c.st, v)
		assigned.Continued = v.Writer.Continued
		assigned.Proof = c.prover.VolumeProof(v.Definition, v.Lease, t.NodeId)
		if m.Project != "" {
			assigned.Workspace = v.Workspace
		}
		if v.Version != 0 {
			assigned.Content = c.planner.VersionHolding(&pb.ArtifactRef{Name: taskconventions.VolumeArtifact(m.Id), Version: v.Version},
				t.NodeId)
		}
	}
	return all
}

// sendVolumeOrders tells a node about its volumes, unless the session already has the same orders.
func (c *Controller) sendVolumeOrders(s *session) {
	var orders []*pb.VolumeOrder
	for v := range c.st.NodeVolumes(s.node) {
		orders = append(orders, c.buildVolumeOrder(v))
	}
	wantsOffers := c.st.Supports(stateversion.VolumeHistory)
	isSame := func(a, b *pb.VolumeOrder) bool { return proto.Equal(a, b) }
	if s.volumeOrders != nil && s.volumeOrders.WantsOffers == wantsOffers && slices.EqualFunc(orders, s.volumeOrders.Orders, isSame) {
		return
	}
	generation := compat.ClusterGeneration(c.st.Cluster()).Number
	s.volumeOrders = &pb.VolumeOrders{Index: c.st.Index(), Generation: generation, WantsOffers: wantsOffers, Orders: orders}
	c.sendToAgent(s, &pb.ServerMessage{Message: &pb.ServerMessage_Volumes{Volumes: s.volumeOrders}})
}

func (c *Controller) buildVolumeOrder(v *pb.Volume) *pb.VolumeOrder {
	order := &pb.VolumeOrder{Definition: v.Definition, Lease: v.Lease, NeedsRepair: v.NeedsRepair, LastError: v.SaveError}
	w := v.Writer
	switch {
	case w == nil:
	case c.st.Allocation(w.TaskId) == nil:
		task := c.st.Task(w.TaskId)
		order.EndedTaskId = w.TaskId
		order.LastError = w.Error
		order.MayHaveChanges = w.Continued || task == nil || task.StartedMs > 0
	case c.st.Supports(stateversion.VolumeHistory):
		order.SaveIntervalMs = taskconventions.VolumeSaveIntervalMS(v.SaveIntervalMs)
		if v.SavesRequested > v.SavesAnswered {
			order.SaveRequest = v.SavesRequested
		}
		if current := state.VolumeVersion(c.st, v, v.Version); slices.Contains(current.GetNodeIds(), v.NodeId) {
			protected, _ := state.ProtectedVolumeVersion(c.st, v)
			order.ManifestSha256 = current.ManifestSha256
			order.HasCopies = protected.GetVersion() == v.Version
		}
	}
	return order
}

// explainFailedSave returns why a volume of the running job j has no recent version, or nil.
func (c *Controller) explainFailedSave(j *pb.Job) *pb.Explanation {
	for _, m := range state.VolumeMounts(j.Spec) {
		if x := state.ExplainFailedSave(c.st.Volume(m.Id)); x != nil {
			return x
		}
	}
	return nil
}

// hasLeftVolumeHistory reports whether the state machine would now delete a version of a volume.
func (c *Controller) hasLeftVolumeHistory(version *pb.ArtifactVersion, nowMS int64) bool {
	if !state.HasLeftVolumeHistory(version, nowMS) {
		return false
	}
	return state.CanPruneVolumeVersion(c.st, c.st.Volume(state.PurposeOf(c.st, version.Artifact).VolumeId), version)
}
