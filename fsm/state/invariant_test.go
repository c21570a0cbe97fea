package state

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

func mustSucceed(t testing.TB, f *pb.Fault) {
	t.Helper()
	if f != nil {
		t.Fatalf("the state write returned the fault %v, want nil", f)
	}
}

// newSampleState returns a state with four jobs: a pending job, a running job with two tasks, a job
// whose task is lost and fenced, and a finished job.
func newSampleState(t testing.TB) *State {
	t.Helper()
	x := Begin(New(), 1, 1000)
	x.PutCluster(&pb.ClusterMeta{ClusterId: "c-1"})
	x.PutQueue(&pb.Queue{Name: DefaultQueue, Weight: 1})
	x.PutToken(&pb.JoinToken{Id: "t1", SecretSha256: []byte("hash"), Role: pb.MemberRole_MEMBER_ROLE_AGENT})
	node := &pb.Node{Id: "n-a", Name: "a", State: pb.NodeState_NODE_STATE_READY, CpuMilli: 8000, MemoryBytes: 100, PortMin: 20000, PortMax: 20009}
	for _, id := range []string{"g0", "g1", "g2"} {
		node.Devices = append(node.Devices, &pb.Device{Id: id, MemoryBytes: 80, Health: pb.DeviceHealth_DEVICE_HEALTH_OK})
	}
	mustSucceed(t, x.PutNode(node))
	x.AddEvent(&pb.Event{Kind: "node.registered", NodeId: "n-a"})
	for _, name := range []string{"wait", "run", "lost", "done"} {
		id := JobID(name, x.NextJobNumber(name))
		mustSucceed(t, x.PutJob(&pb.Job{Id: id, Spec: &pb.JobSpec{Name: name}, State: pb.JobState_JOB_STATE_PENDING, SubmitIndex: 1,
			SubmitOrdinal: x.NextSubmitOrdinal(), SubmittedMs: 1000, RequestId: "r-" + name}))
		x.PutRequestRecord(&pb.RequestRecord{RequestId: "r-" + name, JobId: id, TimeMs: 1000, Index: 1})
		x.AddEvent(&pb.Event{Kind: "job.submitted", JobId: id})
	}
	placeSampleJob(t, x, "run-1", "g0", 2, 20000, 20001)
	placeSampleJob(t, x, "lost-1", "g1", 1, 20002)
	placeSampleJob(t, x, "done-1", "g2", 1, 20003)
	finishSampleJob(t, x, "lost-1", pb.TaskState_TASK_STATE_LOST, pb.JobState_JOB_STATE_PENDING)
	finishSampleJob(t, x, "done-1", pb.TaskState_TASK_STATE_SUCCEEDED, pb.JobState_JOB_STATE_SUCCEEDED)
	x.ReleaseAllocation(x.Task("done-1.e1.r0"))
	s := x.Commit()
	if err := CheckInvariants(s); err != nil {
		t.Fatal(err)
	}
	return s
}

func placeSampleJob(t testing.TB, x *Txn, jobID, device string, tasks int, ports ...int32) {
	t.Helper()
	mustSucceed(t, x.PutAttempt(&pb.Attempt{JobId: jobID, Epoch: 1, State: pb.AttemptState_ATTEMPT_STATE_LIVE, WorldSize: int32(tasks)}))
	for rank := range int32(tasks) {
		task := &pb.Task{Id: TaskID(jobID, 1, rank), JobId: jobID, Epoch: 1, Rank: rank, NodeId: "n-a",
			State: pb.TaskState_TASK_STATE_ASSIGNED, Desired: pb.TaskDesired_TASK_DESIRED_RUN}
		mustSucceed(t, x.PutTask(task))
		a := &pb.Allocation{TaskId: task.Id, JobId: jobID, Epoch: 1, NodeId: "n-a", CpuMilli: 1000, MemoryBytes: 10, Ports: ports[rank : rank+1],
			Devices: []*pb.DeviceGrant{{DeviceId: device, ShareMilli: 500, MemoryBytes: 40}}}
		mustSucceed(t, x.Allocate(task, a))
	}
	j := CopyJob(x.Job(jobID))
	j.State, j.Epoch = pb.JobState_JOB_STATE_RUNNING, 1
	mustSucceed(t, x.PutJob(j))
}

func finishSampleJob(t testing.TB, x *Txn, jobID string, task pb.TaskState, job pb.JobState) {
	t.Helper()
	k := CopyTask(x.Task(TaskID(jobID, 1, 0)))
	k.State = task
	if task == pb.TaskState_TASK_STATE_LOST {
		k.Desired = pb.TaskDesired_TASK_DESIRED_STOP
	}
	mustSucceed(t, x.PutTask(k))
	a := CopyAttempt(x.Attempt(jobID, 1))
	a.State, a.EndedMs = pb.AttemptState_ATTEMPT_STATE_ENDED, 1000
	mustSucceed(t, x.PutAttempt(a))
	j := CopyJob(x.Job(jobID))
	j.State = job
	if IsJobFinished(job) {
		j.FinishedMs = 1000
	}
	mustSucceed(t, x.PutJob(j))
}

// editRecord changes a record directly in its table, bypassing all validation.
func editRecord[T proto.Message](table *tableEditor[T], key []byte, change func(T)) {
	rec := proto.CloneOf(table.record(key))
	change(rec)
	table.putRecord(key, rec)
}

// makeSampleService turns job wait-1 into a running service with status v.
func makeSampleService(x *Txn, v *pb.ServiceStatus) {
	editRecord(&x.jobs, []byte("wait-1"), func(j *pb.Job) {
		j.State, j.Serving, j.Spec.Service = pb.JobState_JOB_STATE_RUNNING, v, &pb.ServiceSpec{ReplicasMax: 2}
	})
}

// makeSampleReplica turns job run-1 into a replica of the service wait-1.
func makeSampleReplica(x *Txn, r *pb.ReplicaStatus) {
	makeSampleService(x, &pb.ServiceStatus{Revision: 1, Rollout: pb.RolloutState_ROLLOUT_STATE_DONE})
	editRecord(&x.jobs, []byte("run-1"), func(j *pb.Job) { j.Parent, j.Replica = "wait-1", r })
}

// TestInvariantCheckerDetectsEachViolation violates each invariant in turn and checks that the
// error identifies it.
func TestInvariantCheckerDetectsEachViolation(t *testing.T) {
	task := func(jobID string) []byte { return taskKey(jobID, 1, 0) }
	for _, c := range []struct {
		want   string
		damage func(*Txn)
	}{
		{"I1: node n-a has no resource account", func(x *Txn) { x.accounts.removeRecord([]byte("n-a")) }},
		{"I1: node n-a has 9000 of 8000 millicores allocated", func(x *Txn) {
			editRecord(&x.accounts, []byte("n-a"), func(a *pb.NodeAccount) { a.CpuAllocated = 9000 })
		}},
		{"I1: node n-a has -1 of 100 bytes allocated", func(x *Txn) {
			editRecord(&x.accounts, []byte("n-a"), func(a *pb.NodeAccount) { a.MemoryAllocated = -1 })
		}},
		{"I1: the resource account of node n-a does not match the node", func(x *Txn) {
			editRecord(&x.accounts, []byte("n-a"), func(a *pb.NodeAccount) { a.Available = false })
		}},
		{"I2: device g0 of node n-a has 1001 of 1000 shares allocated", func(x *Txn) {
			editRecord(&x.accounts, []byte("n-a"), func(a *pb.NodeAccount) { a.Devices[0].ShareAllocated = 1001 })
		}},
		{"I2: device g0 of node n-a has 81 of 80 bytes allocated", func(x *Txn) {
			editRecord(&x.accounts, []byte("n-a"), func(a *pb.NodeAccount) { a.Devices[0].MemoryAllocated = 81 })
		}},
		{"I2: device account g0 of node n-a is out of order", func(x *Txn) {
			editRecord(&x.accounts, []byte("n-a"), func(a *pb.NodeAccount) { a.Devices[0], a.Devices[1] = a.Devices[1], a.Devices[0] })
		}},
		{"I2: device g0 of node n-a is failed", func(x *Txn) {
			editRecord(&x.nodes, []byte("n-a"), func(n *pb.Node) { n.Devices[0].Health = pb.DeviceHealth_DEVICE_HEALTH_FAILED })
		}},
		{"I3: node n-a: allocations total 3000 millicores, 30 bytes and 3 ports, but the account has 2000, 30 and 3", func(x *Txn) {
			editRecord(&x.accounts, []byte("n-a"), func(a *pb.NodeAccount) { a.CpuAllocated = 2000 })
		}},
		{"I3: device g1 of node n-a: allocations total 500 thousandths and 40 bytes, but the account has 0 and 40", func(x *Txn) {
			editRecord(&x.accounts, []byte("n-a"), func(a *pb.NodeAccount) { a.Devices[1].ShareAllocated = 0 })
		}},
		{"I4: port 20000 of node n-a is allocated to both", func(x *Txn) {
			editRecord(&x.allocations, task("lost-1"), func(a *pb.Allocation) { a.Ports[0] = 20000 })
		}},
		{"I4: port 20009 of node n-a is marked as allocated but belongs to no task", func(x *Txn) {
			editRecord(&x.accounts, []byte("n-a"), func(a *pb.NodeAccount) { a.PortsAllocated = append(a.PortsAllocated, 20009) })
		}},
		{"I5: live task run-1.e1.r0 has no allocation", func(x *Txn) { x.ReleaseAllocation(x.Task("run-1.e1.r0")) }},
		{"I5: task lost-1.e1.r0 is failed but still has an allocation", func(x *Txn) {
			editRecord(&x.tasks, task("lost-1"), func(k *pb.Task) { k.State = pb.TaskState_TASK_STATE_FAILED })
		}},
		{"I5: the allocation of task lost-1.e1.r0 has a mismatched job (run-1), epoch (1) or node (n-a)", func(x *Txn) {
			editRecord(&x.allocations, task("lost-1"), func(a *pb.Allocation) { a.JobId = "run-1" })
		}},
		{"I6: device g0 of node n-a is allocated exclusively but has several tasks: [run-1.e1.r0 run-1.e1.r1]", func(x *Txn) {
			editRecord(&x.allocations, task("run-1"), func(a *pb.Allocation) { a.Devices[0].ShareMilli = 1000 })
		}},
		{"I7: job run-1 is at epoch 2, but its latest attempt is 1", func(x *Txn) {
			editRecord(&x.jobs, []byte("run-1"), func(j *pb.Job) { j.Epoch = 2 })
		}},
		{"I7: attempt 1 of job lost-1 is ending, but the latest attempt is 2", func(x *Txn) {
			editRecord(&x.jobs, []byte("lost-1"), func(j *pb.Job) { j.Epoch = 2 })
			editRecord(&x.attempts, attemptKey("lost-1", 1), func(a *pb.Attempt) { a.State = pb.AttemptState_ATTEMPT_STATE_ENDING })
		}},
		{"I8: job wait-1 is running", func(x *Txn) {
			editRecord(&x.jobs, []byte("wait-1"), func(j *pb.Job) { j.State = pb.JobState_JOB_STATE_RUNNING })
		}},
		{"I8: job run-1 is stopping, but stop_requested=false and its attempt is live", func(x *Txn) {
			editRecord(&x.jobs, []byte("run-1"), func(j *pb.Job) { j.State = pb.JobState_JOB_STATE_STOPPING })
		}},
		{"I8: job wait-1 has an invalid retry count: 3 of 0 left", func(x *Txn) {
			editRecord(&x.jobs, []byte("wait-1"), func(j *pb.Job) { j.RetriesLeft = 3 })
		}},
		{"I9: task run-1.e1.r0 is stopped, but its attempt is live", func(x *Txn) {
			editRecord(&x.tasks, task("run-1"), func(k *pb.Task) { k.State = pb.TaskState_TASK_STATE_STOPPED })
		}},
		{"I9: task run-1.e1.r0 has the desired state run, but its attempt is ending", func(x *Txn) {
			editRecord(&x.attempts, attemptKey("run-1", 1), func(a *pb.Attempt) { a.State = pb.AttemptState_ATTEMPT_STATE_ENDING })
		}},
		{"I9: attempt 1 of job run-1 is ended but has 2 live tasks", func(x *Txn) {
			editRecord(&x.attempts, attemptKey("run-1", 1), func(a *pb.Attempt) { a.State = pb.AttemptState_ATTEMPT_STATE_ENDED })
		}},
		{"I9: attempt 1 of job run-1 has 1 tasks, expected 2", func(x *Txn) { x.tasks.removeRecord(taskKey("run-1", 1, 1)) }},
		{"I10: job run-1 is failed, but its task run-1.e1.r0 still has an allocation", func(x *Txn) {
			editRecord(&x.jobs, []byte("run-1"), func(j *pb.Job) { j.State = pb.JobState_JOB_STATE_FAILED })
		}},
		{"I10: job done-1 is succeeded but has no finish time", func(x *Txn) {
			editRecord(&x.jobs, []byte("done-1"), func(j *pb.Job) { j.FinishedMs = 0 })
		}},
		{"I11: index unfinished", func(x *Txn) { x.unfinished.Remove(submitOrderKey(x.Job("wait-1"))) }},
		{"I11: index tallies", func(x *Txn) { x.taskCounts.Put(attemptKey("run-1", 1), taskCounts{live: 1}) }},
		{"I11: index nodeTasks", func(x *Txn) { x.nodeTasks.Remove(nodeTaskKey("n-a", task("lost-1"))) }},
		{"I11: index requestTimes", func(x *Txn) { x.requestTimes.Put([]byte("later"), "r") }},
		{"I12: the state hash is", func(x *Txn) { x.hash.Add(hashSum{1}) }},
		{`I13: the ID of job x-1 does not match its name "wait"`, func(x *Txn) {
			editRecord(&x.jobs, []byte("wait-1"), func(j *pb.Job) { j.Id = "x-1" })
		}},
		{"I13: the number of job wait-1 is not below 1, the next number for its name", func(x *Txn) {
			x.sequences.putRecord([]byte("wait"), &pb.NameSequence{Name: "wait", Next: 1})
		}},
		{"I13: request ID r-wait of job wait-1 has no request record", func(x *Txn) { x.DeleteRequestRecord("r-wait") }},
		{"I14: job wait-1 was modified at log index 99, but the state is only at index 2", func(x *Txn) {
			editRecord(&x.jobs, []byte("wait-1"), func(j *pb.Job) { j.ModifyIndex = 99 })
		}},
		{"I15: too many events (65) are stored for c", func(x *Txn) {
			for n := range uint32(RetainedEvents + 1) {
				e := &pb.Event{Index: 1, Ordinal: 1000 + n}
				x.events.PutRecord(eventKey(e), e)
			}
		}},
		{`I16: token t1 must record both or neither of its user ("n-b") and its time of use (0)`, func(x *Txn) {
			editRecord(&x.tokens, []byte("t1"), func(k *pb.JoinToken) { k.UsedBy = "n-b" })
		}},
		{"I17: unfinished jobs wait-1 and run-1 have the same name", func(x *Txn) {
			editRecord(&x.jobs, []byte("run-1"), func(j *pb.Job) { j.Spec.Name = "wait" })
			j := x.Job("run-1")
			x.unfinished.Put(submitOrderKey(j), j)
		}},
		{"I8: job wait-1 is scheduled", func(x *Txn) {
			editRecord(&x.jobs, []byte("wait-1"), func(j *pb.Job) { j.State = pb.JobState_JOB_STATE_SCHEDULED })
		}},
		{"I11: index queueCounts", func(x *Txn) { x.queueCounts.Put([]byte("default"), QueueCount{Pending: 9}) }},
		{"I11: index dependents", func(x *Txn) { x.dependents.Put(nulTerminatedKey("run-1", "wait-1"), "wait-1") }},
		{"I11: index unsettled", func(x *Txn) { x.queuePropagation(propagateEnd, "done-1") }},
		{"I11: index claims", func(x *Txn) { x.claims.Put([]byte("wait-1"), "wait-1") }},
		{"I18: job run-1 has a capacity claim, but the job is running and its attempt is live", func(x *Txn) {
			editRecord(&x.jobs, []byte("run-1"), func(j *pb.Job) { j.Claim = &pb.Claim{Kind: pb.ClaimKind_CLAIM_KIND_REPAIR, UntilMs: 9} })
		}},
		{`I18: the capacity claim of job wait-1 refers to node "n-x", which does not exist`, func(x *Txn) {
			editRecord(&x.jobs, []byte("wait-1"), func(j *pb.Job) {
				j.Claim = &pb.Claim{Kind: pb.ClaimKind_CLAIM_KIND_REPAIR, UntilMs: 9, Slots: []*pb.ClaimSlot{{NodeId: "n-x"}}}
			})
		}},
		{"I18: the capacity claim of job wait-1 has an invalid kind (0) or expiry time (0)", func(x *Txn) {
			editRecord(&x.jobs, []byte("wait-1"), func(j *pb.Job) { j.Claim = &pb.Claim{} })
		}},
		{`I19: queue a/b has the parent "a", which is missing or does not match the queue's name`, func(x *Txn) { x.PutQueue(&pb.Queue{Name: "a/b", Parent: "a", Weight: 1}) }},
		{"I19: queue a has the invalid weight 0", func(x *Txn) { x.PutQueue(&pb.Queue{Name: "a"}) }},
		{"I19: queue a has a quota of 1 for gpu, but its child queues total 2", func(x *Txn) {
			x.PutQueue(&pb.Queue{Name: "a", Weight: 1, Limits: []*pb.QuotaLimit{{Resource: "gpu", Nominal: 1}}})
			x.PutQueue(&pb.Queue{Name: "a/b", Parent: "a", Weight: 1})
			x.PutQueue(&pb.Queue{Name: "a/b/c", Parent: "a/b", Weight: 1, Limits: []*pb.QuotaLimit{{Resource: "gpu", Nominal: 2}}})
		}},
		{"I19: queue default must not have child queues", func(x *Txn) { x.PutQueue(&pb.Queue{Name: "default/a", Parent: "default", Weight: 1}) }},
		{"I19: there is no queue default", func(x *Txn) { x.DeleteQueue("default") }},
		{"I19: queue x has unfinished jobs but is not an existing leaf queue", func(x *Txn) {
			editRecord(&x.jobs, []byte("wait-1"), func(j *pb.Job) { j.Spec.Queue = "x" })
			x.queueCounts.Put([]byte("x"), QueueCount{Pending: 1})
		}},
		{"I20: job run-1 is running but is blocked by [wait-1]", func(x *Txn) {
			editRecord(&x.jobs, []byte("run-1"), func(j *pb.Job) { j.BlockedBy = []string{"wait-1"} })
		}},
		{`I20: job wait-1 is blocked by job "nobody-1", which is missing, listed twice or not a dependency`, func(x *Txn) {
			editRecord(&x.jobs, []byte("wait-1"), func(j *pb.Job) {
				j.BlockedBy, j.Spec.After = []string{"nobody-1"}, []*pb.Dependency{{Job: "nobody-1"}}
			})
		}},
		{`I21: job wait-1 has the parent "run-1", which cannot have this child job`, func(x *Txn) {
			editRecord(&x.jobs, []byte("wait-1"), func(j *pb.Job) { j.Parent = "run-1" })
		}},
		{"I21: job wait-1 is not a parent job but counts 3 child jobs", func(x *Txn) {
			editRecord(&x.jobs, []byte("wait-1"), func(j *pb.Job) { j.Copies = 3 })
		}},
		{"I21: job array wait-1 of size 2 is running, but the state has 0 array jobs, 0 of them unfinished", func(x *Txn) {
			editRecord(&x.jobs, []byte("wait-1"), func(j *pb.Job) {
				j.State, j.Copies, j.CopiesUnfinished, j.Spec.Array = pb.JobState_JOB_STATE_RUNNING, 2, 0, &pb.ArraySpec{Count: 2}
			})
		}},
		{"I21: job wait-1 counts 1 child jobs (1 unfinished, 0 failed), but the state has 0 (0 unfinished, 0 failed)", func(x *Txn) {
			editRecord(&x.jobs, []byte("wait-1"), func(j *pb.Job) {
				j.State, j.Copies, j.CopiesUnfinished, j.Spec.Cron = pb.JobState_JOB_STATE_SCHEDULED, 1, 1, &pb.CronSpec{}
			})
		}},
		{"I22: reservation v has an invalid size (1 nodes, 0 GPUs) or time range (9 to 9)", func(x *Txn) {
			x.PutReservation(&pb.Reservation{Name: "v", StartMs: 9, EndMs: 9, Nodes: 1})
		}},
		{"I22: reservation v reserves no nodes or GPUs", func(x *Txn) { x.PutReservation(&pb.Reservation{Name: "v", StartMs: 8, EndMs: 9}) }},
		{`I22: reservation v refers to node "n-x", which does not exist or is listed twice`, func(x *Txn) {
			x.PutReservation(&pb.Reservation{Name: "v", StartMs: 8, EndMs: 9, NodeIds: []string{"n-x"}})
		}},
		{`I23: invalid usage record for day 7 and user "ann": GPU time 1, CPU time 1, queue q, 1 jobs`, func(x *Txn) {
			x.AddUsage(&pb.UsageDay{Day: 7, Queue: "q", User: "ann", GpuMilliMs: 1, CpuMilliMs: 1, Jobs: 1})
		}},
		{`I26: service wait-1 (parent "") has no service spec or is a child job`, func(x *Txn) {
			editRecord(&x.jobs, []byte("wait-1"), func(j *pb.Job) { j.Serving = &pb.ServiceStatus{} })
		}},
		{"I26: service wait-1 has a target of 3 replicas, outside its range of 0 to 2", func(x *Txn) { makeSampleService(x, &pb.ServiceStatus{Revision: 1, Replicas: 3}) }},
		{"I26: service wait-1 has inconsistent revisions: current 2, previous 0, rolled back 2", func(x *Txn) { makeSampleService(x, &pb.ServiceStatus{Revision: 2, FailedRevision: 2}) }},
		{"I26: service wait-1 has an invalid rollout state (0) or rollout time (0)", func(x *Txn) { makeSampleService(x, &pb.ServiceStatus{Revision: 1}) }},
		{`I26: replica run-1 has an invalid service ("") or revision (1)`, func(x *Txn) {
			editRecord(&x.jobs, []byte("run-1"), func(j *pb.Job) { j.Replica = &pb.ReplicaStatus{Revision: 1} })
		}},
		{"I26: replica run-1 has an invalid retirement time (7) or log index (0)", func(x *Txn) { makeSampleReplica(x, &pb.ReplicaStatus{Revision: 1, RetireMs: 7}) }},
		{"I26: replica run-1 has ready=true, but its attempt is live with 0 running tasks", func(x *Txn) {
			makeSampleReplica(x, &pb.ReplicaStatus{Revision: 1, Ready: true})
		}},
		{"I26: task run-1.e1.r0 is assigned and marked as ready, but is not a running task of a replica", func(x *Txn) { editRecord(&x.tasks, task("run-1"), func(k *pb.Task) { k.Ready = true }) }},
		{`I27: API key k has an invalid secret hash (0 bytes) or queue ("")`, func(x *Txn) { x.PutAccessKey(&pb.AccessKey{Id: "k"}) }},
		{"I28: users a and b have the same credential u", func(x *Txn) {
			for _, id := range []string{"a", "b"} {
				x.PutUser(&pb.Person{Id: id, Name: id, Credentials: []*pb.Credential{{Id: "u"}}})
			}
		}},
		{`I27: API keys k and l of queue "" are both named "a"`, func(x *Txn) {
			x.PutAccessKey(&pb.AccessKey{Id: "k", Name: "a", SecretSha256: []byte("x")})
			x.PutAccessKey(&pb.AccessKey{Id: "l", Name: "a", SecretSha256: []byte("x")})
		}},
		{"I11: index nodeAddrs", func(x *Txn) { x.nodeAddrs.Remove([]byte("n-a")) }},
		{"I11: index replicas", func(x *Txn) { x.replicas.Put([]byte("x"), x.Job("run-1")) }},
		{"I23: job wait-1 has invalid usage: GPU time -1, run time 0 ms, ready time 0", func(x *Txn) {
			editRecord(&x.jobs, []byte("wait-1"), func(j *pb.Job) { j.GpuMilliMs = -1 })
		}},
		{"I23: job wait-1 avoids too many nodes (17)", func(x *Txn) {
			editRecord(&x.jobs, []byte("wait-1"), func(j *pb.Job) { j.Avoid = make([]*pb.AvoidedNode, MaxAvoidedNodes+1) })
		}},
	} {
		s := newSampleState(t)
		x := Begin(s, 2, 1000)
		c.damage(x)
		err := CheckInvariants(x.Commit())
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("CheckInvariants() = %v, want an error containing %q", err, c.want)
		}
	}
}

func TestInvariantsHaveDescription(t *testing.T) {
	for _, inv := range invariants {
		if len(inv.what) < 20 {
			t.Errorf("invariant %s has the description %q, want at least 20 bytes", inv.name, inv.what)
		}
	}
}
