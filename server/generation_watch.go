package server

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"

	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/server/agentsessions"
	"llmos/transport"
)

// This file lets a server without a leader detect that the cluster was recovered or restored
// without it. Raft and gossip ignore other generations, so such a server would otherwise wait
// forever, and its gateway would keep using outdated routes and API keys. A leader detects a newer
// generation from its status probes and its calls to disconnected nodes.

const (
	generationPollIntervals = 3  // between polls, in health intervals
	generationPollNodes     = 16 // nodes per poll, chosen at random
)

// watchGeneration polls other members for their generation while no leader is known. The first poll
// starts at once, so it normally finishes before the gateway loads its routes.
func (s *Server) watchGeneration(ctx context.Context) {
	for {
		if leader, _ := s.raft.Leader(); leader == "" {
			s.pollGenerations(ctx)
		}
		if ctxtime.Sleep(ctx, generationPollIntervals*s.cfg.Timing.HealthInterval) != nil {
			return
		}
	}
}

// pollGenerations requests the generation of the known servers and of a sample of the nodes. It
// accepts any server ID at a known address, because a restored server has a new ID.
func (s *Server) pollGenerations(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	report := func(g compat.Generation) { _ = s.stopIfSuperseded(g) } // Run returns the error
	var calls sync.WaitGroup
	defer calls.Wait()
	for _, addr := range s.members.seedAddrs() {
		calls.Go(func() {
			conn, err := transport.NewGRPCClient(addr, s.dir.creds, pb.MemberRole_MEMBER_ROLE_SERVER)
			if err != nil {
				return
			}
			defer conn.Close() // a pooled connection would keep redialing an address that is no longer in use
			if status, err := pb.NewClusterServiceClient(conn).GetStatus(ctx, &pb.GetStatusRequest{Local: true}); err == nil {
				report(statusGeneration(status))
			}
		})
	}
	nodes := slices.Collect(s.fsm.State().Nodes())
	rand.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	agentsessions.QueryGenerations(ctx, nodes[:min(len(nodes), generationPollNodes)], s.dir.creds, report)
}

func statusGeneration(status *pb.ClusterStatus) compat.Generation {
	return compat.NewGeneration(status.GetGeneration(), status.GetGenerationTag())
}
