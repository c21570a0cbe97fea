package api

import (
	"context"
	"errors"
	"testing"
	"time"

	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

func simpleSpec(name string, count int32) *pb.JobSpec {
	return &pb.JobSpec{Name: name, Kind: pb.JobKind_JOB_KIND_BATCH, Roles: []*pb.RoleSpec{{
		Name: "worker", Count: count, Command: []string{"true"},
		Resources: &pb.Resources{CpuMilli: 100, MemoryBytes: 1 << 20},
	}}}
}

// TestFollowerForwardsCallsWithCallerIdentity sends reads and writes to a follower. The leader must
// handle them as the original caller.
func TestFollowerForwardsCallsWithCallerIdentity(t *testing.T) {
	r := newFakeCluster(t)
	r.startServer("s-000000000001")
	follower := r.startServer("s-000000000002")
	api := pb.NewClusterServiceClient(r.dialAs(follower, roleUser, "jane"))
	ctx := testContext(t)
	submitted, err := api.SubmitJob(ctx, &pb.SubmitJobRequest{Spec: simpleSpec("x", 1), RequestId: "k"})
	if err != nil {
		t.Fatal(err)
	}
	view, err := api.GetJob(ctx, &pb.GetJobRequest{JobId: submitted.JobId})
	if err != nil || view.Job.User != "jane" {
		t.Fatalf("GetJob() through a follower returned the user %q, %v; want jane", view.GetJob().GetUser(), err)
	}
	stream, err := api.WatchJob(ctx, &pb.WatchJobRequest{JobId: "x"})
	if err != nil {
		t.Fatal(err)
	}
	if v, err := stream.Recv(); err != nil || v.Job.Id != submitted.JobId {
		t.Errorf("WatchJob() through a follower sent %v, %v; want job %s", v, err, submitted.JobId)
	}
	if status, err := api.GetStatus(ctx, &pb.GetStatusRequest{Local: true}); err != nil || status.ServerId != follower.id {
		t.Errorf("GetStatus(Local) was served by %s (error %v), want the follower %s", status.GetServerId(), err, follower.id)
	}
	if status, err := api.GetStatus(ctx, &pb.GetStatusRequest{}); err != nil || status.ServerId != "s-000000000001" {
		t.Errorf("GetStatus() was served by %s (error %v), want the leader s-000000000001", status.GetServerId(), err)
	}
}

// TestForwardingPreservesErrorDetails raises every kind of error on the leader and checks that a
// client of the follower receives the error unchanged.
func TestForwardingPreservesErrorDetails(t *testing.T) {
	r := newFakeCluster(t)
	r.startServer("s-000000000001")
	follower := r.startServer("s-000000000002")
	api := pb.NewClusterServiceClient(r.dialAs(follower, roleUser, "jane"))
	for number := range pb.ErrorKind_name {
		kind := pb.ErrorKind(number)
		switch kind {
		case pb.ErrorKind_ERROR_KIND_UNSPECIFIED, pb.ErrorKind_ERROR_KIND_NOT_LEADER:
			continue // UNSPECIFIED means success. NOT_LEADER triggers a wait for the leader, which another test covers.
		}
		want := newErrorOfKind(kind)
		r.overridePropose(func(context.Context, func() []*pb.Result) ([]*pb.Result, error) { return nil, want })
		_, err := api.SubmitJob(testContext(t), &pb.SubmitJobRequest{Spec: simpleSpec("x", 1)})
		if got := fault.From(err); got == nil || !proto.Equal(got.Fault, want.Fault) {
			t.Errorf("the forwarded %v error is %v, want %v", kind, err, want)
		}
	}
	r.overridePropose(func(context.Context, func() []*pb.Result) ([]*pb.Result, error) {
		return nil, errors.New("disk on fire")
	})
	_, err := api.SubmitJob(testContext(t), &pb.SubmitJobRequest{Spec: simpleSpec("x", 1)})
	checkErrorKind(t, "a plain Go error", err, pb.ErrorKind_ERROR_KIND_INTERNAL)
}

// TestRequestForwardingBetweenServersDoesNotLoop uses two servers that each consider the other the leader.
func TestRequestForwardingBetweenServersDoesNotLoop(t *testing.T) {
	r := newFakeCluster(t)
	a, b := r.startServer("s-000000000001"), r.startServer("s-000000000002")
	a.thinks, b.thinks = b.id, a.id
	_, err := pb.NewClusterServiceClient(r.dialAs(a, roleUser, "jane")).ListNodes(testContext(t), &pb.ListNodesRequest{})
	checkErrorKind(t, "two servers that each name the other as leader", err, pb.ErrorKind_ERROR_KIND_UNAVAILABLE)
	ctx := metadata.AppendToOutgoingContext(testContext(t), callerMetadataKey, "user/jane")
	_, err = pb.NewClusterServiceClient(r.dialAs(b, roleServer, a.id)).ListNodes(ctx, &pb.ListNodesRequest{})
	checkErrorKind(t, "a call forwarded to a follower", err, pb.ErrorKind_ERROR_KIND_NOT_LEADER)
	if got := fault.From(err).Fault.LeaderAddr; got != a.addr {
		t.Errorf("the error has the leader address %q, want %q", got, a.addr)
	}
}

// TestCallWaitsForLeaderElection checks that a call fails as UNAVAILABLE if no leader appears, and
// succeeds if a leader is elected during the wait.
func TestCallWaitsForLeaderElection(t *testing.T) {
	r := newFakeCluster(t)
	leader, follower := r.startServer("s-000000000001"), r.startServer("s-000000000002")
	api := pb.NewClusterServiceClient(r.dialAs(follower, roleUser, "jane"))
	r.setLeader("")
	_, err := api.ListNodes(testContext(t), &pb.ListNodesRequest{})
	checkErrorKind(t, "a call without a leader", err, pb.ErrorKind_ERROR_KIND_UNAVAILABLE)
	if fault.From(err).Fault.Hint == "" {
		t.Error("the error for a cluster without a leader has no hint, want one")
	}
	answered := make(chan error, 1)
	go func() {
		_, err := api.SubmitJob(testContext(t), &pb.SubmitJobRequest{Spec: simpleSpec("x", 1)})
		answered <- err
	}()
	r.setLeader(leader.id)
	if err := <-answered; err != nil {
		t.Errorf("SubmitJob() returned %v after waiting for the election, want success", err)
	}
	if _, err := api.ListNodes(testContext(t), &pb.ListNodesRequest{Stale: true}); err != nil {
		t.Errorf("ListNodes(Stale) without a leader returned %v, want success", err)
	}
}

// TestInterruptedForwardedWriteReportsUnknownOutcome stops the leader while it handles a write that a
// follower forwarded.
func TestInterruptedForwardedWriteReportsUnknownOutcome(t *testing.T) {
	r := newFakeCluster(t)
	leader, follower := r.startServer("s-000000000001"), r.startServer("s-000000000002")
	r.overridePropose(func(ctx context.Context, apply func() []*pb.Result) ([]*pb.Result, error) {
		results := apply()
		go leader.grpc.Stop()
		<-ctx.Done() // Wait until the connection is closed.
		return results, nil
	})
	_, err := pb.NewClusterServiceClient(r.dialAs(follower, roleUser, "jane")).
		CreateJoinToken(testContext(t), &pb.CreateJoinTokenRequest{Role: roleAgent})
	checkErrorKind(t, "a write whose response was lost", err, pb.ErrorKind_ERROR_KIND_UNKNOWN)
}

// TestRetriedSubmitCreatesOneJob injects errors before and after a submit is applied, and changes
// the leader. The client retries automatically, and no job may be created twice.
func TestRetriedSubmitCreatesOneJob(t *testing.T) {
	r := newFakeCluster(t)
	a, b := r.startServer("s-000000000001"), r.startServer("s-000000000002")
	c := r.newClient("jane", a, b)
	for i := range 8 {
		tries := 0
		r.overridePropose(func(_ context.Context, apply func() []*pb.Result) ([]*pb.Result, error) {
			tries++
			switch {
			case tries == 1 && i%2 == 0:
				apply()
				return nil, newErrorOfKind(pb.ErrorKind_ERROR_KIND_UNKNOWN)
			case tries == 1:
				return nil, newErrorOfKind(pb.ErrorKind_ERROR_KIND_UNKNOWN)
			case tries == 2 && i%4 < 2:
				r.setLeader([]string{b.id, a.id}[i/4])
				return nil, notLeaderError("s-0", "")
			}
			return apply(), nil
		})
		resp, err := c.SubmitJob(testContext(t), &pb.SubmitJobRequest{Spec: &pb.JobSpec{
			GenerateName: "job", Kind: pb.JobKind_JOB_KIND_BATCH, Roles: simpleSpec("", 1).Roles}})
		if err != nil {
			t.Fatal(err)
		}
		if want := i%2 == 0; resp.RepeatedRequest != want {
			t.Errorf("submission %d returned RepeatedRequest = %v, want %v", i, resp.RepeatedRequest, want)
		}
	}
	list, err := c.ListJobs(testContext(t), &pb.ListJobsRequest{All: true})
	if err != nil || len(list.Jobs) != 8 {
		t.Errorf("ListJobs() returned %d jobs, %v; want 8", len(list.GetJobs()), err)
	}
}

// TestForwardedCallsDoNotWaitForDeposedLeader makes the leader hang like a paused process and then
// elects another server. A pending read must be retried on the new leader, and a pending write must
// fail as UNKNOWN.
func TestForwardedCallsDoNotWaitForDeposedLeader(t *testing.T) {
	r := newFakeCluster(t)
	old, next, follower := r.startServer("s-000000000001"), r.startServer("s-000000000002"), r.startServer("s-000000000003")
	old.thinks = old.id
	follower.gate.leaderTimeout = time.Hour // the read must be retried however slow the machine is
	api := pb.NewClusterServiceClient(r.dialAs(follower, roleUser, "jane"))
	requested := make(chan struct{}, 2)
	r.overridePropose(func(ctx context.Context, apply func() []*pb.Result) ([]*pb.Result, error) {
		requested <- struct{}{}
		<-ctx.Done()
		return nil, ctx.Err()
	})
	old.hang = requested
	wrote, read := make(chan error, 1), make(chan error, 1)
	go func() {
		_, err := api.CreateJoinToken(testContext(t), &pb.CreateJoinTokenRequest{Role: roleAgent})
		wrote <- err
	}()
	go func() {
		_, err := api.ListNodes(testContext(t), &pb.ListNodesRequest{})
		read <- err
	}()
	<-requested
	<-requested
	r.setLeader(next.id)
	checkErrorKind(t, "a write", <-wrote, pb.ErrorKind_ERROR_KIND_UNKNOWN)
	if err := <-read; err != nil {
		t.Errorf("a read that was forwarded to the deposed leader returned %v, want success", err)
	}
}
