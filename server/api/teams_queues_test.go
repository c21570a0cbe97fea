package api

import (
	"slices"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func TestTeamOperatorCannotWidenChildQueueLimits(t *testing.T) {
	c := newTeamCluster(t)
	gpus := func(n int64) []*pb.QuotaLimit {
		return []*pb.QuotaLimit{{Resource: "gpu", Nominal: n * 1000, Borrow: -1, Lend: -1}}
	}
	for _, q := range []*pb.Queue{{RunAs: []string{"root"}}, {RunAs: []string{"train"}}, {Account: "root"}, {Limits: gpus(8)}} {
		q.Name = "red/lab"
		_, err := c.setQueues("olga", q)
		c.wantError(err, denied, "because no parent queue")
	}
	c.setAccount("rita", "rita")
	c.mustSucceed(c.setQueues("nina", &pb.Queue{Name: "red", RunAs: []string{"train", "eval", "rita"}, Network: pb.NetworkReach_NETWORK_REACH_CLUSTER, PriorityMax: 50,
		Limits: gpus(4), Logs: &pb.LogBounds{SizeBytes: 1 << 30}}))
	for cause, q := range map[string]*pb.Queue{
		"run_as of queue red":                 {RunAs: []string{"train", "0"}},
		"does not allow that account":         {Account: "root"},
		"belongs to a user":                   {Account: "rita"},
		"queue red has network cluster":       {Network: pb.NetworkReach_NETWORK_REACH_ALL},
		"queue red has priority_max 50":       {PriorityMax: 90},
		"with their own credentials":          {Store: "/etc"},
		"queue red has a lower log retention": {Logs: &pb.LogBounds{SizeBytes: 2 << 30}},
	} {
		q.Name = "red/lab"
		_, err := c.setQueues("olga", q)
		c.wantError(err, denied, cause)
	}
	if c.f.State().Queue("red/lab") != nil {
		t.Fatal("queue red/lab exists after a denied change, want no such queue")
	}
	narrower := &pb.Queue{Name: "red/lab", RunAs: []string{"train"}, Account: "train", Network: pb.NetworkReach_NETWORK_REACH_NONE, PriorityMax: 40, Limits: gpus(2), Isolated: true}
	c.mustSucceed(c.setQueues("olga", narrower))
	if rules := state.RulesForQueue(c.f.State(), "red/lab"); rules.Account != "train" || rules.PriorityMax != 40 || rules.Isolated != "red/lab" ||
		rules.Network != pb.NetworkReach_NETWORK_REACH_NONE {
		t.Errorf("RulesForQueue(red/lab) = %+v, want account train, maximum priority 40, isolation and no network", rules)
	}
}

func TestParentQueueLimitsApplyToChildQueues(t *testing.T) {
	c := newTeamCluster(t)
	resp, err := c.setQueues("admin", &pb.Queue{Name: "red", RunAs: []string{"eval"}, PriorityMax: 50, PendingMax: 2},
		&pb.Queue{Name: "red/a", RunAs: []string{"eval", "root"}}, &pb.Queue{Name: "red/b"})
	c.mustSucceed(nil, err)
	if want := []string{"root in run_as of queue red/a has no effect, because run_as of queue red does not allow that account"}; !slices.Equal(resp.Warnings, want) {
		t.Errorf("SetQueues() returned the warnings %q, want %q", resp.Warnings, want)
	}
	asRoot, urgent := teamJobSpec("as-root", "red/a"), teamJobSpec("urgent", "red/b")
	asRoot.Roles[0].User, urgent.Priority = "root", 90
	_, err = c.submitAs("olga", asRoot)
	c.wantError(err, denied, `is not allowed to run as "root"`)
	_, err = c.submitAs("olga", urgent)
	c.wantError(err, invalid, "exceeds the maximum priority of queue red")
	c.mustSubmit("rita", teamJobSpec("one", "red/a"))
	c.mustSubmit("rita", teamJobSpec("two", "red/b"))
	_, err = c.submitAs("rita", teamJobSpec("three", "red/b"))
	c.wantError(err, pb.ErrorKind_ERROR_KIND_LIMIT, "queue red allows 2 pending jobs")
}

func TestJobRunsAsUnixAccountOfUserOrQueue(t *testing.T) {
	c := newTeamCluster(t)
	account := "rita"
	_, err := c.accessClient("olga").SetRole(c.ctx, &pb.SetRoleRequest{Change: &pb.SetRole{Person: "rita", Account: &account}})
	c.wantError(err, denied, "admin")
	c.setAccount("rita", "rita")
	c.mustSucceed(c.setQueues("admin", &pb.Queue{Name: "red", RunAs: []string{"shared", "rita"}}, &pb.Queue{Name: "blue", Account: "blue"}))
	c.setAccount("bea", "bea")
	for i, test := range []struct{ user, queue, named, want, denial string }{
		{user: "rita", queue: "red", want: "rita"},
		{user: "rita", queue: "red", named: "shared", want: "shared"},
		{user: "ralf", queue: "red", want: ""},
		{user: "ralf", queue: "red", named: "rita", denial: "belongs to another user"},
		{user: "ralf", queue: "red", named: "bea", denial: "does not include that account"},
		{user: "bea", queue: "blue", want: "blue"},
		{user: "bea", queue: "blue", named: "bea", denial: "queue blue runs all tasks as blue"},
		{user: "admin", queue: "blue", named: "root", denial: "queue blue runs all tasks as blue"},
	} {
		spec := teamJobSpec("job"+string(rune('a'+i)), test.queue)
		spec.Roles[0].User = test.named
		job, err := c.submitAs(test.user, spec)
		if test.denial != "" {
			c.wantError(err, denied, test.denial)
		} else if err != nil || job.Spec.Roles[0].User != test.want {
			t.Errorf("case %+v: the job has the roles %v (error %v), want the account %q", test, job.GetSpec().GetRoles(), err, test.want)
		}
	}
	_, err = c.accessClient("rita").GiveJob(c.ctx, &pb.GiveJobRequest{JobId: "joba", Person: "ralf"})
	c.wantError(err, conflict, "runs as the current owner's Unix account rita")

	c.startJob(c.f.State().Job("joba-1"))
	ctx, _ := c.authorizedContext("olga", pb.ClusterService_Exec_FullMethodName)
	_, _, err = findRunningTask(ctx, c.f.State(), "joba", 0)
	c.wantError(err, denied, "belongs to another user")

	c.mustSubmit("rita", teamServiceSpec("chat", "red"))
	changed := teamServiceSpec("chat", "red")
	changed.Roles[0].Env = map[string]string{"A": "1"}
	_, err = c.submitAs("olga", changed)
	c.wantError(err, denied, "belongs to another user")
	if job := c.mustSubmit("nina", changed); job.Spec.Roles[0].User != "rita" {
		t.Errorf("the service runs as %q after an update by a cluster operator, want rita", job.Spec.Roles[0].User)
	}
}

func TestReservationIsRestrictedToOwningQueue(t *testing.T) {
	c := newTeamCluster(t)
	now := c.backend.Now().UnixMilli()
	for name, queue := range map[string]string{"for-blue": "blue", "for-all": ""} {
		c.mustSucceed(c.clusterClient("nina").CreateReservation(c.ctx, &pb.CreateReservationRequest{Reservation: &pb.Reservation{Name: name, Queue: queue, Nodes: 1, StartMs: now, EndMs: now + 3_600_000}}))
	}
	in := func(name, queue, reservation string) *pb.JobSpec {
		spec := teamJobSpec(name, queue)
		spec.Reservation = reservation
		return spec
	}
	_, err := c.submitAs("olga", in("a", "red", "for-blue"))
	c.wantError(err, denied, "member in queue blue")
	c.mustSubmit("olga", in("b", "red", "for-all"))
	c.mustSubmit("bea", in("c", "blue", "for-blue"))
	c.mustSubmit("nina", in("d", "red", "for-blue"))
}

func TestOperatorMovesJobBetweenChildQueues(t *testing.T) {
	c := newTeamCluster(t)
	c.mustSucceed(c.setQueues("admin", &pb.Queue{Name: "red", PendingMax: 1}, &pb.Queue{Name: "red/a"}, &pb.Queue{Name: "red/b"}))
	c.setAccount("rita", "rita")
	job, to := c.mustSubmit("rita", teamJobSpec("train", "red/a")), "red/b"
	c.mustSucceed(c.clusterClient("olga").UpdateJobs(c.ctx, &pb.UpdateJobsRequest{JobIds: []string{job.Id}, Change: &pb.JobChange{Queue: &to}}))
	if spec := c.f.State().Job(job.Id).Spec; spec.Queue != to || spec.Roles[0].User != "rita" {
		t.Errorf("the moved job has the spec %v, want queue %s and account rita", spec, to)
	}
}
