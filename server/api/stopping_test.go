package api

import (
	"strings"
	"testing"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// TestShutdownCancelsBlockedCalls stops a server while calls are waiting for a leader, a job
// change, more log output and a forwarded read. Each call must fail as UNAVAILABLE, and no call may
// delay the shutdown.
func TestShutdownCancelsBlockedCalls(t *testing.T) {
	r := newFakeCluster(t)
	leader, follower := r.startServer("s-000000000001"), r.startServer("s-000000000002")
	follower.gate.leaderTimeout = time.Hour
	id := r.submitJob("x", 1)
	reported := func(action string, err error) {
		t.Helper()
		checkErrorKind(t, action, err, pb.ErrorKind_ERROR_KIND_UNAVAILABLE)
		if !strings.Contains(fault.From(err).Fault.Message, "stopping") {
			t.Errorf("%s returned %v, want an error that the server is stopping", action, err)
		}
	}
	api := pb.NewClusterServiceClient(r.dialAs(leader, roleUser, "jane"))
	watch, err := api.WatchJob(testContext(t), &pb.WatchJobRequest{JobId: id})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := watch.Recv(); err != nil {
		t.Fatal(err)
	}
	logs, err := api.ReadLogs(testContext(t), &pb.ReadLogsRequest{JobId: id, Rank: allRanks, Follow: true})
	if err != nil {
		t.Fatal(err)
	}
	close(leader.stop)
	_, err = watch.Recv()
	reported("a watch", err)
	_, err = logs.Recv()
	reported("logs", err)

	requested := make(chan struct{}, 1)
	leader.hang = requested
	ended := make(chan error, 1)
	list := func() {
		_, err := pb.NewClusterServiceClient(r.dialAs(follower, roleUser, "jane")).ListNodes(testContext(t), &pb.ListNodesRequest{})
		ended <- err
	}
	go list()
	<-requested
	close(follower.stop)
	reported("a read at the leader", <-ended)
	r.setLeader("")
	go list()
	reported("a wait for a leader", <-ended)
}
