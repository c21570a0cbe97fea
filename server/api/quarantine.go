package api

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

const (
	maxListedContent       = 5000 // adopted versions, and quarantined contents, in one response
	maxQuarantineQueries   = 64   // agents that are queried at the same time
	quarantineQueryTimeout = 5 * time.Second
)

// listQuarantines adds the quarantined content of the connected nodes to out.
func (s *recoveryService) listQuarantines(ctx context.Context, st *state.State, out *pb.ResumeResponse) {
	ctx, cancel := context.WithTimeout(ctx, quarantineQueryTimeout)
	defer cancel()
	var mu sync.Mutex
	var queries sync.WaitGroup
	slots := make(chan struct{}, maxQuarantineQueries)
	for n := range st.Nodes() {
		if !s.server.IsNodeConnected(n.Id) {
			continue
		}
		slots <- struct{}{}
		queries.Go(func() {
			defer func() { <-slots }()
			contents, err := s.queryQuarantine(ctx, n)
			mu.Lock()
			defer mu.Unlock()
			room := maxListedContent - len(out.Quarantined)
			if err != nil || len(contents) > room {
				out.QuarantineUnlisted = append(out.QuarantineUnlisted, n.Name)
			}
			for _, c := range contents[:min(len(contents), room)] {
				c.NodeId, c.Node = n.Id, n.Name
				out.Quarantined = append(out.Quarantined, c)
			}
		})
	}
	queries.Wait()
	slices.Sort(out.QuarantineUnlisted)
	slices.SortStableFunc(out.Quarantined, func(a, b *pb.QuarantinedContent) int { return cmp.Compare(a.Node, b.Node) })
}

func (s *recoveryService) queryQuarantine(ctx context.Context, n *pb.Node) ([]*pb.QuarantinedContent, error) {
	conn, err := s.server.AgentConn(n)
	if err != nil {
		return nil, err
	}
	resp, err := pb.NewAgentServiceClient(conn).ListQuarantine(ctx, &pb.ListQuarantineRequest{})
	return resp.GetContents(), err
}
