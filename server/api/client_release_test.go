package api

import (
	"fmt"
	"testing"

	"google.golang.org/grpc/metadata"

	"llmos/fsm"
	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

func TestProtocolVersionIsTheStateVersion(t *testing.T) {
	if compat.ProtocolVersion != fsm.StateVersion {
		t.Errorf("compat.ProtocolVersion = %d, want fsm.StateVersion, which is %d", compat.ProtocolVersion, fsm.StateVersion)
	}
}

func TestServerRejectsOutdatedClientsAndGatewaysButNotTasks(t *testing.T) {
	r := newFakeCluster(t)
	server := r.startServer("s-000000000001")
	r.createQueuesUsersAndJobs()
	user := pb.NewClusterServiceClient(r.dialAs(server, roleUser, "u-admin"))
	previous := metadata.AppendToOutgoingContext(testContext(t), compat.ProtocolMetadataKey, fmt.Sprint(compat.PreviousRelease))
	outdated := metadata.AppendToOutgoingContext(testContext(t), compat.ProtocolMetadataKey, "2") // sent by llmos 0.9.0

	if _, err := user.ListJobs(previous, &pb.ListJobsRequest{}); err != nil {
		t.Errorf("ListJobs() of the previous release returned %v, want no error", err)
	}
	_, clientErr := user.ListJobs(outdated, &pb.ListJobsRequest{})
	routes, err := user.WatchRoutes(outdated, &pb.WatchRoutesRequest{})
	if err != nil {
		t.Fatal(err)
	}
	_, gatewayErr := routes.Recv()
	wantHint := fmt.Sprintf("upgrade llmos on this machine to 0.%d", compat.ProtocolVersion)
	for call, err := range map[string]error{"ListJobs": clientErr, "WatchRoutes": gatewayErr} {
		if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_OUTDATED || fault.From(err).Fault.Hint != wantHint {
			t.Errorf("%s() of an outdated release returned %v, want an OUTDATED error with the hint %q", call, err, wantHint)
		}
	}

	job := r.startJobWithPermissions("line", "member", "submit")
	inTask := metadata.AppendToOutgoingContext(outdated, compat.TaskMetadataKey, taskID(job, 1, 0))
	agent := pb.NewClusterServiceClient(r.dialAs(server, roleAgent, "n-1"))
	if _, err := agent.GetJob(inTask, &pb.GetJobRequest{JobId: job}); err != nil {
		t.Errorf("GetJob() of a task on an outdated agent returned %v, want no error", err)
	}
}
