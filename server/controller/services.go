package controller

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/serving"
)

// serviceLoop evaluates each service with package serving when the service changes or its timer
// expires, and proposes the resulting decisions. It also holds the traffic reports from gateways.
type serviceLoop struct {
	proposalSlot
	traffic    *serving.TrafficTable
	byID       map[string]*serviceEntry // unfinished services by job ID
	dirty      bool                     // at least one service is dirty
	nextEvalAt time.Duration            // earliest scheduled evaluation of any service; 0 if there is none
	inflight   []string                 // for each command of the in-flight proposal, the ID of its service

	gatewayURLs []string // as of the last call of resendGateways
	gatewayCA   string   // as of the last call of resendGateways
}

// serviceEntry is the leader's in-memory state for one service.
type serviceEntry struct {
	*serving.Reconciler
	dirty        bool          // the service changed since its last evaluation
	nextEvalAt   time.Duration // time of the next evaluation; 0 means only after a change
	lastEvalAt   time.Duration
	history      rolloutHistory
	rejectReason string // error from the last decision; empty if the decision was accepted

	// adapterBudgetFullAt is when the service may again change its adapter names in a full burst.
	adapterBudgetFullAt time.Duration
}

const (
	maxServiceDecisions = 64 // per proposal; remaining services wait for the next proposal
	// Delay before a service is reevaluated after a rejected decision.
	serviceRetryDelay = time.Second
	// Minimum interval between evaluations triggered by gateway reports.
	trafficEvalInterval = time.Second
)

func newServiceLoop(now time.Duration) serviceLoop {
	return serviceLoop{traffic: serving.NewTrafficTable(now), byID: map[string]*serviceEntry{}}
}

// markDirty schedules a service for evaluation.
func (l *serviceLoop) markDirty(id string) {
	k := l.byID[id]
	if k == nil {
		k = &serviceEntry{Reconciler: serving.NewReconciler()}
		l.byID[id] = k
	}
	k.dirty, l.dirty = true, true
}

// markServicesDirty schedules evaluation of the services that changed, and of the services with a
// replica on a node whose record changed.
func (c *Controller) markServicesDirty(found stateChanges) {
	for _, id := range slices.Compact(slices.Sorted(slices.Values(found.services))) {
		c.services.markDirty(id)
		c.notifyRunOwner(id)
		c.resendWeights(id)
	}
	for _, node := range found.changedNodeRecords {
		for t := range c.st.NodeTasks(node) {
			if j := c.st.Job(t.JobId); state.IsReplica(j) {
				c.services.markDirty(j.Parent)
			}
		}
	}
}

// owningServiceID returns the service ID for a service or a replica, and "" for any other job.
func owningServiceID(j *pb.Job) string {
	switch {
	case state.IsService(j):
		return j.Id
	case state.IsReplica(j):
		return j.Parent
	}
	return ""
}

// run evaluates the services that are dirty or due, and proposes the resulting
// replica changes.
func (l *serviceLoop) run(c *Controller) {
	if !l.dirty && (l.nextEvalAt == 0 || c.now < l.nextEvalAt) || !l.canPropose(c, true) || c.st.Cluster().GetPaused() {
		return
	}
	l.dirty, l.nextEvalAt = false, 0
	var commands []*pb.Command
	for _, id := range slices.Sorted(maps.Keys(l.byID)) {
		k := l.byID[id]
		job := c.st.Job(id)
		if job == nil || state.IsJobFinished(job.State) {
			delete(l.byID, id)
			l.traffic.RemoveService(id)
			continue
		}
		if job.State != pb.JobState_JOB_STATE_RUNNING {
			k.dirty, k.nextEvalAt = false, 0
		}
		if (k.dirty || (k.nextEvalAt > 0 && k.nextEvalAt <= c.now)) && len(commands) < maxServiceDecisions {
			for _, command := range c.evaluateService(k, job) {
				commands, l.inflight = append(commands, command), append(l.inflight, id)
			}
		}
		l.dirty = l.dirty || k.dirty
		l.nextEvalAt = earlierNonZero(l.nextEvalAt, k.nextEvalAt)
	}
	if len(commands) > 0 {
		c.propose(l, commands)
	}
}

func (l *serviceLoop) nextWakeup(c *Controller) time.Duration {
	return earliestAfter(c.now, l.nextEvalAt)
}

func (c *Controller) evaluateService(k *serviceEntry, job *pb.Job) (commands []*pb.Command) {
	snapshot := c.serviceSnapshot(job)
	change, again := k.Decide(snapshot)
	k.history.update(c.st, job, snapshot.NowMS)
	weights, weightsAgain := k.DecideWeights(snapshot)
	if change != nil {
		commands = append(commands, &pb.Command{Op: &pb.Command_ChangeReplicas{ChangeReplicas: change}})
	}
	if weights != nil {
		commands = append(commands, &pb.Command{Op: &pb.Command_ChangeWeights{ChangeWeights: weights}})
	}
	k.dirty, k.lastEvalAt, k.nextEvalAt = false, c.now, 0
	if again = earlierNonZero(again, weightsAgain); again > 0 {
		k.nextEvalAt = c.now + again
	}
	// Reevaluate when the new leader's reconnect grace period ends.
	if found := c.liveness.graceStart + c.cfg.UnreachableAfter; c.now < found {
		k.nextEvalAt = earlierNonZero(k.nextEvalAt, found)
	}
	return commands
}

// proposalDone schedules reevaluation of the services whose decisions failed to commit or
// were rejected.
func (l *serviceLoop) proposalDone(c *Controller, ev ProposalDone, applied bool) {
	for i, id := range l.inflight {
		k := l.byID[id]
		if k == nil {
			continue
		}
		k.rejectReason = ""
		switch {
		case !applied:
			k.dirty, l.dirty = true, true
		case i < len(ev.Results) && ev.Results[i].GetFault() != nil:
			k.rejectReason = ev.Results[i].Fault.Message
			k.nextEvalAt = c.now + serviceRetryDelay
			l.nextEvalAt = earlierNonZero(l.nextEvalAt, k.nextEvalAt)
		}
	}
	l.inflight = nil
}

// serviceSnapshot collects the inputs for a decision about a service.
func (c *Controller) serviceSnapshot(job *pb.Job) *serving.ServiceSnapshot {
	s := &serving.ServiceSnapshot{Job: job, Traffic: c.services.traffic, Now: c.now, NowMS: c.wallClockMS(), NodesFreed: func(id string) int { return countNodesFreedBy(c.st, id) }}
	s.NewFitCheck = func() serving.FitCheck { return c.newFitCheck(job) }
	s.PredictShortfall = func() *serving.Shortfall { return c.predictShortfall(job) }
	if weights := job.Serving.GetWeights(); weights.GetCurrent() != nil {
		s.WeightsUnreachable = !c.st.IsWeightVersionReachable(weights.Current)
	}
	for j := range c.st.Children(job.Id) {
		if state.IsJobFinished(j.State) {
			s.Finished = append(s.Finished, j)
			continue
		}
		r := serving.Replica{Job: j, Moving: slices.Contains(c.planning.movingReplicas(), j.Id)}
		if a := c.st.Attempt(j.Id, j.Epoch); j.State != pb.JobState_JOB_STATE_PENDING && a.GetState() == pb.AttemptState_ATTEMPT_STATE_LIVE {
			r.PlacedMS, r.Answers = a.PlacedMs, j.Replica.Weights != nil && c.st.Task(state.TaskID(j.Id, j.Epoch, 0)).GetReady()
			for t := range c.st.JobTasks(j.Id, j.Epoch) {
				r.Unreachable = r.Unreachable || c.isNodeOverdue(t.NodeId)
			}
			r.LeavingNode = c.leavingNodeOf(j).GetName()
		}
		r.AwaitsHosts = j.State == pb.JobState_JOB_STATE_PENDING && c.cfg.AwaitsPoolHosts(j.Id)
		s.Replicas = append(s.Replicas, r)
	}
	slices.SortStableFunc(s.Finished, func(a, b *pb.Job) int { return cmp.Compare(a.FinishedMs, b.FinishedMs) })
	return s
}

// ReportTraffic records a gateway's traffic report and returns the response for the gateway.
// Traffic for unknown services is ignored.
func (c *Controller) ReportTraffic(r *pb.ReportTrafficRequest) *pb.ReportTrafficResponse {
	v := &c.services
	known := &pb.ReportTrafficRequest{GatewayId: r.GatewayId, Index: r.Index, Charges: r.Charges, Spent: r.Spent, Leaves: r.Leaves, Seq: r.Seq, Url: r.Url, Deaths: r.Deaths}
	known.PublicUrl = r.PublicUrl
	for _, s := range r.Services {
		if v.byID[s.JobId] != nil {
			known.Services = append(known.Services, s)
		}
	}
	c.queueAdapterChanges(r.AdapterChanges)
	resp := v.traffic.HandleReport(known, c.now)
	c.resendGateways()
	for _, s := range known.Services {
		scaledToZero := s.Waiting > 0 && c.st.Job(s.JobId).GetServing().GetReplicas() == 0
		k := v.byID[s.JobId]
		if scaledToZero || c.now-k.lastEvalAt >= trafficEvalInterval {
			v.markDirty(s.JobId)
			continue
		}
		k.nextEvalAt = earlierNonZero(k.nextEvalAt, k.lastEvalAt+trafficEvalInterval)
		v.nextEvalAt = earlierNonZero(v.nextEvalAt, k.nextEvalAt)
	}
	return resp
}

// PublicGatewayURL returns the base URL of a gateway that has an administrator's certificate, or "".
func (c *Controller) PublicGatewayURL() string { return c.services.traffic.PublicGatewayURL(c.now) }

// GatewayURLs returns the base URLs of the gateways that have reported recently.
func (c *Controller) GatewayURLs() []string { return c.services.traffic.GatewayURLs(c.now) }

// ServiceView returns the traffic and autoscaling status of a service, or nil if jobID is not an
// unfinished service.
func (c *Controller) ServiceView(jobID string) *pb.ServiceView {
	k, job := c.services.byID[jobID], c.st.Job(jobID)
	if k == nil || job == nil {
		return nil
	}
	return k.View(c.serviceSnapshot(job))
}

// ServiceSeries returns the recent latency and request rate of a service.
func (c *Controller) ServiceSeries(jobID string) *pb.GetSeriesResponse {
	return c.services.traffic.ServiceSeries(jobID, c.now, c.wallClockMS())
}

// explainService describes the status of a service. It returns nil if the service is not running.
func (c *Controller) explainService(job *pb.Job) *pb.Explanation {
	k := c.services.byID[job.Id]
	if k == nil || job.State != pb.JobState_JOB_STATE_RUNNING {
		return nil
	}
	snapshot := c.serviceSnapshot(job)
	for i, r := range snapshot.Replicas {
		if e := c.view.jobs[r.Job.Id]; e != nil {
			snapshot.Replicas[i].LastProbe = serving.LastProbe(c.st, r.Job, e.unready)
		}
	}
	x := k.Explain(snapshot, c.Explain, func(replicaID string) bool {
		plan := c.planning.lastPlan
		return plan != nil && explainBlockedAfterStop(plan, c.st, job.Id, replicaID) == nil
	})
	c.explainYieldingService(job, x)
	if k.rejectReason != "" {
		x.Details = append(x.Details, "the last change to the replicas was rejected and will be retried: "+k.rejectReason)
	}
	return x
}
