package state

import pb "llmos/proto/llmos/v1"

func checkServices(c *invariantChecker) {
	for j := range c.s.jobs.recordsWithPrefix(nil) {
		if j.Serving != nil {
			checkService(c, j)
		}
		if j.Replica != nil {
			checkReplica(c, j)
		} else if IsService(c.s.Job(j.Parent)) {
			c.fail("job %s is a child of service %s but has no replica status", j.Id, j.Parent)
		}
	}
	for r := range valuesWithPrefix(c.s.tasks.Root(), nil) {
		if k := r.rec; k.Ready && (k.State != pb.TaskState_TASK_STATE_RUNNING || !IsReplica(c.s.Job(k.JobId))) {
			c.fail("task %s is %s and marked as ready, but is not a running task of a replica", k.Id, EnumText(k.State))
		}
	}
}

func checkService(c *invariantChecker, j *pb.Job) {
	v, spec := j.Serving, j.Spec.GetService()
	if spec == nil || j.Parent != "" || j.Replica != nil {
		c.fail("service %s (parent %q) has no service spec or is a child job", j.Id, j.Parent)
		return
	}
	if v.Replicas < spec.ReplicasMin || v.Replicas > spec.ReplicasMax {
		c.fail("service %s has a target of %d replicas, outside its range of %d to %d", j.Id, v.Replicas, spec.ReplicasMin, spec.ReplicasMax)
	}
	if v.Revision <= max(v.PreviousRevision, v.FailedRevision) || (v.Previous != nil) != (v.PreviousRevision > 0) {
		c.fail("service %s has inconsistent revisions: current %d, previous %d, rolled back %d", j.Id, v.Revision, v.PreviousRevision, v.FailedRevision)
	}
	if v.Rollout < pb.RolloutState_ROLLOUT_STATE_DONE || v.Rollout > pb.RolloutState_ROLLOUT_STATE_ROLLING || max(v.RolloutSinceMs, v.ScaledMs) > c.s.timeMS {
		c.fail("service %s has an invalid rollout state (%d) or rollout time (%d)", j.Id, v.Rollout, v.RolloutSinceMs)
	}
	if _, changed := AdapterNamesAfter(v.AdapterNames, &pb.ChangeAdapterNames{}, 0); changed {
		c.fail("the adapter names of service %s have duplicates or exceed the limits", j.Id)
	}
}

func checkReplica(c *invariantChecker, j *pb.Job) {
	r, service := j.Replica, c.s.Job(j.Parent)
	if !IsService(service) || r.Revision == 0 || r.Revision > service.Serving.Revision {
		c.fail("replica %s has an invalid service (%q) or revision (%d)", j.Id, j.Parent, r.Revision)
		return
	}
	if (r.RetireMs > 0) != (r.RetireIndex > 0) || r.RetireIndex > c.s.index || max(r.RetireMs, r.ReadyMs) > c.s.timeMS {
		c.fail("replica %s has an invalid retirement time (%d) or log index (%d)", j.Id, r.RetireMs, r.RetireIndex)
	}
	attempt, running, answers := c.s.Attempt(j.Id, j.Epoch), int32(0), false
	for k := range c.s.JobTasks(j.Id, j.Epoch) {
		if k.State == pb.TaskState_TASK_STATE_RUNNING {
			running++
		}
		answers = answers || k.Rank == 0 && k.Ready
	}
	if ready := attempt.GetState() == pb.AttemptState_ATTEMPT_STATE_LIVE && running == attempt.WorldSize && answers; ready != r.Ready &&
		(r.Ready || r.Weights.GetLoaded().GetSerial() == service.Serving.Weights.GetCurrent().GetSerial()) {
		c.fail("replica %s has ready=%t, but its attempt is %s with %d running tasks", j.Id, r.Ready, EnumText(attempt.GetState()), running)
	}
}

func checkUsers(c *invariantChecker) {
	owners := map[string]string{}
	for p := range c.s.Users() {
		has := []string{"name " + p.Name}
		for _, k := range p.Credentials {
			has = append(has, "credential "+k.Id)
		}
		for _, what := range has {
			if owners[what] != "" {
				c.fail("users %s and %s have the same %s", owners[what], p.Id, what)
			}
			owners[what] = p.Id
		}
	}
}

func checkAccessKeys(c *invariantChecker) {
	names := map[string]string{}
	for k := range c.s.AccessKeys() {
		if len(k.SecretSha256) == 0 || k.Queue != "" && c.s.Queue(k.Queue) == nil {
			c.fail("API key %s has an invalid secret hash (%d bytes) or queue (%q)", k.Id, len(k.SecretSha256), k.Queue)
		}
		if p := k.Personal; p.GetJobId() != "" {
			if a := c.s.Attempt(p.JobId, p.Epoch); a == nil || a.State == pb.AttemptState_ATTEMPT_STATE_ENDED {
				c.fail("API key %s has outlasted attempt %d of job %s", k.Id, p.Epoch, p.JobId)
			}
		}
		if key := string(nulTerminatedKey(KeyNameScope(k), k.Name)); k.Name != "" {
			if names[key] != "" {
				c.fail("API keys %s and %s of queue %q are both named %q", names[key], k.Id, k.Queue, k.Name)
			}
			names[key] = k.Id
		}
	}
}

func checkSecrets(c *invariantChecker) {
	for k := range c.s.Secrets() {
		hasScope := k.Queue == QueueSeparator || k.Queue == PersonalScope(k.User) || c.s.Queue(k.Queue) != nil
		if len(k.Sealed) == 0 || k.Name == "" || k.Version == 0 || !hasScope {
			c.fail("secret %q has an invalid name, queue (%q), version (%d) or encrypted value (%d bytes)", k.Name, k.Queue, k.Version, len(k.Sealed))
		}
	}
}
