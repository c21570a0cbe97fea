package cli

import (
	"context"
	"errors"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// serverStatus returns the cluster status that server s-<id> of a three-server cluster reports when
// it follows the given leader.
func serverStatus(id, leader string) *pb.ClusterStatus {
	s := &pb.ClusterStatus{ServerId: "s-" + id, LeaderId: leader}
	for _, other := range []string{"1", "2", "3"} {
		s.Servers = append(s.Servers, &pb.ServerStatus{Id: "s-" + other, Addr: "10.0.0." + other + ":7300", Voter: true, Leader: "s-"+other == leader})
	}
	return s
}

func TestClusterOutageDiagnosisNamesCauseAndFix(t *testing.T) {
	addrs := []string{"10.0.0.1:7300", "10.0.0.2:7300", "10.0.0.3:7300"}
	for name, c := range map[string]struct {
		answers []*pb.ClusterStatus
		dev     bool
		want    string
	}{
		"one of three": {[]*pb.ClusterStatus{nil, serverStatus("2", ""), nil}, false,
			"the cluster has no quorum: 1 of its 3 servers responded, but 2 are required | start the servers at 10.0.0.1:7300, 10.0.0.3:7300; running tasks are not affected"},
		"two of three that do not reach each other": {[]*pb.ClusterStatus{serverStatus("1", ""), serverStatus("2", ""), nil}, false,
			"the cluster currently has no leader, although 2 of its 3 servers are up | try again shortly; if the problem persists, check that the servers can reach each other"},
		"somebody leads": {[]*pb.ClusterStatus{serverStatus("1", ""), serverStatus("2", "s-3"), nil}, false, " | "},
		"nobody": {make([]*pb.ClusterStatus, 3), false,
			"cannot reach any llmos server at 10.0.0.1:7300, 10.0.0.2:7300, 10.0.0.3:7300 | start llmos server (or its systemd unit) on those hosts, or specify another server with --server; running tasks are not affected"},
		"nobody on a machine of its own": {make([]*pb.ClusterStatus, 3), true,
			"cannot reach any llmos server at 10.0.0.1:7300, 10.0.0.2:7300, 10.0.0.3:7300 | specify another server with --server, or restart the local cluster with: llmos dev"},
	} {
		if missing, remedy := clibase.DiagnoseQuorum(addrs, c.answers, c.dev); missing+" | "+remedy != c.want {
			t.Errorf("%s: diagnoseQuorum() = %s | %s, want %s", name, missing, remedy, c.want)
		}
	}
}

// TestOutageErrorWarnsWriteMayHaveSucceeded checks that ExplainClusterUnavailable keeps the
// warning that a write may have succeeded, and returns unrelated errors unchanged.
func TestOutageErrorWarnsWriteMayHaveSucceeded(t *testing.T) {
	nobody := func(string) (*grpc.ClientConn, error) { return nil, errors.New("nobody is there") }
	unsure := fault.New(pb.ErrorKind_ERROR_KIND_UNKNOWN, "given up").Hint("the same command submits it once")
	f := fault.From(clibase.ExplainClusterUnavailable(context.Background(), unsure, []string{"10.0.0.1:7300"}, nobody, false)).Fault
	if f.Kind != pb.ErrorKind_ERROR_KIND_UNKNOWN || !strings.HasSuffix(f.Message, "the request may or may not have been applied") || !strings.HasSuffix(f.Hint, "the same command submits it once") {
		t.Errorf("explainClusterUnavailable() = %q with the hint %q, want a warning that the request may have been applied",
			f.Message, f.Hint)
	}
	other := fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no job x")
	if err := clibase.ExplainClusterUnavailable(context.Background(), other, []string{"10.0.0.1:7300"}, nobody,
		false); err != error(other) {
		t.Errorf("explainClusterUnavailable() = %v, want the unrelated error %v unchanged", err, other)
	}
}
