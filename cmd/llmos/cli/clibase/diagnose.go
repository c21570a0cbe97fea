package clibase

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// This file diagnoses an unavailable cluster after a failed RPC. It requests the local status of
// each known server to tell whether the servers are down, lack quorum or have no leader.

const (
	diagnoseTimeout     = 2 * time.Second // for all status requests together
	maxDiagnosedServers = 16              // limits the number of status requests
)

// ExplainClusterUnavailable replaces an availability error with a diagnosis and a remedy. It
// returns err unchanged if err has another cause or the cluster has a leader. dev is true for a
// cluster created by `llmos dev`.
func ExplainClusterUnavailable(ctx context.Context, err error, servers []string, dial func(addr string) (*grpc.ClientConn, error), dev bool) error {
	f := fault.From(err)
	if errors.Is(err, context.Canceled) { // the user interrupted the command; do not delay the exit
		return err
	}
	switch f.Fault.Kind {
	case pb.ErrorKind_ERROR_KIND_UNAVAILABLE, pb.ErrorKind_ERROR_KIND_NOT_LEADER, pb.ErrorKind_ERROR_KIND_UNKNOWN, pb.ErrorKind_ERROR_KIND_TIMEOUT:
	default:
		return err
	}
	servers = servers[:min(len(servers), maxDiagnosedServers)]
	missing, remedy := DiagnoseQuorum(servers, fetchLocalStatuses(ctx, servers, dial), dev)
	if missing == "" {
		return err
	}
	if f.Fault.Kind == pb.ErrorKind_ERROR_KIND_UNKNOWN { // keep the original hint, which explains how to check the outcome
		return fault.New(f.Fault.Kind, "%s; the request may or may not have been applied", missing).Hint("%s", strings.TrimSuffix(remedy+"; "+f.Fault.Hint, "; "))
	}
	return fault.New(f.Fault.Kind, "%s", missing).Hint("%s", remedy)
}

// fetchLocalStatuses returns the local status of each server, with nil for unreachable servers.
func fetchLocalStatuses(ctx context.Context, servers []string, dial func(addr string) (*grpc.ClientConn, error)) []*pb.ClusterStatus {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), diagnoseTimeout) // the deadline of the failed RPC may have passed
	defer cancel()
	answers := make([]*pb.ClusterStatus, len(servers))
	var wg sync.WaitGroup
	for i, addr := range servers {
		wg.Go(func() {
			conn, err := dial(addr)
			if err != nil {
				return
			}
			defer conn.Close()
			if status, err := pb.NewClusterServiceClient(conn).GetStatus(ctx, &pb.GetStatusRequest{Local: true}); err == nil {
				answers[i] = status
			}
		})
	}
	wg.Wait()
	return answers
}

// DiagnoseQuorum describes why the cluster is unavailable and how to fix the problem. Both results
// are empty if the cluster has a leader.
func DiagnoseQuorum(servers []string, answers []*pb.ClusterStatus, dev bool) (missing, remedy string) {
	var voters []*pb.ServerStatus
	here := map[string]bool{} // IDs of the servers that responded
	for _, a := range answers {
		switch {
		case a == nil:
			continue
		case a.LeaderId != "" && a.LeaderId != a.ServerId, slices.ContainsFunc(a.Servers, func(s *pb.ServerStatus) bool { return s.Leader }):
			return "", ""
		}
		here[a.ServerId] = true
		if voters == nil {
			voters = slices.DeleteFunc(slices.Clone(a.Servers), func(s *pb.ServerStatus) bool { return !s.Voter })
		}
	}
	if len(here) == 0 {
		if dev {
			return "cannot reach any llmos server at " + strings.Join(servers, ", "), "specify another server with --server, or restart the local cluster with: llmos dev"
		}
		return "cannot reach any llmos server at " + strings.Join(servers, ", "), "start llmos server (or its systemd unit) on those hosts, or specify another server with --server; running tasks are not affected"
	}
	var gone []string
	for _, v := range voters {
		if !here[v.Id] {
			gone = append(gone, v.Addr)
		}
	}
	up, needed := len(voters)-len(gone), len(voters)/2+1
	if up >= needed {
		return fmt.Sprintf("the cluster currently has no leader, although %d of its %d servers are up", up, len(voters)),
			"try again shortly; if the problem persists, check that the servers can reach each other"
	}
	return fmt.Sprintf("the cluster has no quorum: %d of its %d servers responded, but %d are required", up, len(voters), needed),
		fmt.Sprintf("start the servers at %s; running tasks are not affected", strings.Join(gone, ", "))
}
