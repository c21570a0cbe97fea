package agent

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"log/slog"
	"maps"
	"sync"
	"time"

	"llmos/proto/fault"
	"llmos/proto/ganglist"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

// This file gets the lists that the assignments of a large gang omit. A node fetches a list from the node
// that its assignment names, and passes the list on to further nodes. The leader is the fallback.

const (
	// gangListHopTimeout is the time for each node through which a list passes. A node that is further from
	// the leader waits longer, so only the children of a failed node turn to the leader.
	gangListHopTimeout = 2 * time.Second
	// maxGangListWait limits how long a node holds the request of another node.
	maxGangListWait = 30 * time.Second
	// gangListRetryInterval is the time between requests to the leader.
	gangListRetryInterval = time.Second
	// maxQueuedListRequests bounds the requests that wait for a session.
	maxQueuedListRequests = 64
)

// attemptID identifies an attempt of a job.
type attemptID struct {
	job   string
	epoch uint64
}

func attemptOf(a *pb.Assignment) attemptID {
	return attemptID{a.GetTask().GetJobId(), a.GetTask().GetEpoch()}
}

// gangListFetcher fetches the serialized list that req describes from another node.
type gangListFetcher func(ctx context.Context, source *pb.CheckpointSource, req *pb.GangListRequest) ([]byte, error)

// gangLists holds the lists of the attempts that have tasks on this node. It is safe for concurrent use.
type gangLists struct {
	fetchFromNode gangListFetcher
	requests      chan *pb.GangListRequest // to be sent to the leader
	log           *slog.Logger

	mu        sync.Mutex
	byAttempt map[attemptID]*gangListEntry
	arrived   chan struct{} // closed and replaced when a list arrives
}

// gangListEntry is a list that the node has or is fetching.
type gangListEntry struct {
	stopFetch context.CancelFunc
	list      *pb.GangList // nil during the fetch
	data      []byte
	digest    [sha256.Size]byte
}

func newGangLists(fetchFromNode gangListFetcher, log *slog.Logger) *gangLists {
	return &gangLists{
		fetchFromNode: fetchFromNode,
		requests:      make(chan *pb.GangListRequest, maxQueuedListRequests),
		log:           log,
		byAttempt:     map[attemptID]*gangListEntry{},
		arrived:       make(chan struct{}),
	}
}

// newGangListFetcher returns a fetcher that calls the other node's agent.
func newGangListFetcher(creds *transport.Credentials) gangListFetcher {
	return func(ctx context.Context, source *pb.CheckpointSource, req *pb.GangListRequest) ([]byte, error) {
		conn, err := transport.NewGRPCMemberClient(source.GetAddr(), creds, pb.MemberRole_MEMBER_ROLE_AGENT, source.GetNodeId())
		if err != nil {
			return nil, err
		}
		defer func() { _ = conn.Close() }()
		resp, err := pb.NewAgentServiceClient(conn).GetGangList(ctx, req)
		return resp.GetData(), err
	}
}

// find returns the list of an attempt, or nil. If the list is neither present nor being fetched, find also
// returns a function that the caller must run in the background. That function fetches the list, and returns
// when the list has arrived or is no longer needed.
func (g *gangLists) find(ctx context.Context, id attemptID, ref *pb.GangListRef) (list *pb.GangList, fetch func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if e := g.byAttempt[id]; e != nil {
		return e.list, nil
	}
	ctx, cancel := context.WithCancel(ctx)
	g.byAttempt[id] = &gangListEntry{stopFetch: cancel}
	return nil, func() { g.fetch(ctx, id, ref) }
}

func (g *gangLists) fetch(ctx context.Context, id attemptID, ref *pb.GangListRef) {
	if ref.GetSource() != nil {
		err := g.fetchFromSource(ctx, id, ref)
		if err == nil || ctx.Err() != nil {
			return
		}
		g.log.Info("failed to fetch a gang's list from another node; requesting it from the leader", "job", id.job, "source", ref.Source.NodeId, "error", err)
	}
	retry := time.NewTicker(gangListRetryInterval)
	defer retry.Stop()
	for {
		select {
		case g.requests <- &pb.GangListRequest{JobId: id.job, Epoch: id.epoch}:
		default:
		}
		select {
		case <-ctx.Done():
			return
		case <-retry.C:
		}
	}
}

func (g *gangLists) fetchFromSource(ctx context.Context, id attemptID, ref *pb.GangListRef) error {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(max(ref.Depth, 1))*gangListHopTimeout)
	defer cancel()
	data, err := g.fetchFromNode(ctx, ref.Source, &pb.GangListRequest{JobId: id.job, Epoch: id.epoch, Sha256: ref.Sha256})
	if err != nil {
		return err
	}
	if digest := sha256.Sum256(data); !bytes.Equal(digest[:], ref.Sha256) {
		return errors.New("the list does not match its digest")
	}
	return g.add(&pb.EncodedGangList{JobId: id.job, Epoch: id.epoch, Data: data})
}

// add stores a verified list, if the node is waiting for it.
func (g *gangLists) add(encoded *pb.EncodedGangList) error {
	list, err := ganglist.Decode(encoded.GetData())
	if err != nil {
		return err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	e := g.byAttempt[attemptID{encoded.GetJobId(), encoded.GetEpoch()}]
	if e == nil || e.list != nil {
		return nil
	}
	e.list = list
	e.data = encoded.Data
	e.digest = sha256.Sum256(e.data)
	e.stopFetch()
	close(g.arrived)
	g.arrived = make(chan struct{})
	return nil
}

// retain drops the lists of all attempts that have no task in assignments, and stops their fetches.
func (g *gangLists) retain(assignments map[string]*pb.Assignment) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.byAttempt) == 0 {
		return
	}
	assigned := map[attemptID]bool{}
	for _, a := range assignments {
		assigned[attemptOf(a)] = true
	}
	maps.DeleteFunc(g.byAttempt, func(id attemptID, e *gangListEntry) bool {
		if !assigned[id] {
			e.stopFetch()
		}
		return !assigned[id]
	})
}

// GetGangList passes a list on to another node. The list's digest is the caller's authorization, because
// the leader sends the digest only to the gang's nodes.
func (g *gangLists) GetGangList(ctx context.Context, req *pb.GangListRequest) (*pb.EncodedGangList, error) {
	if id, ok := transport.PeerIdentity(ctx); !ok || id.Role != pb.MemberRole_MEMBER_ROLE_AGENT {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "only another node can fetch the list of a gang")
	}
	return g.waitForList(ctx, req)
}

// waitForList waits until the node has the list. The caller's assignment can arrive before this node's.
func (g *gangLists) waitForList(ctx context.Context, req *pb.GangListRequest) (*pb.EncodedGangList, error) {
	ctx, cancel := context.WithTimeout(ctx, maxGangListWait)
	defer cancel()
	for {
		g.mu.Lock()
		var e gangListEntry
		if found := g.byAttempt[attemptID{req.GetJobId(), req.GetEpoch()}]; found != nil {
			e = *found
		}
		arrived := g.arrived
		g.mu.Unlock()
		if e.list != nil && bytes.Equal(e.digest[:], req.GetSha256()) {
			return &pb.EncodedGangList{JobId: req.JobId, Epoch: req.Epoch, Data: e.data}, nil
		}
		if e.list != nil {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "the node has another version of the gang's list")
		}
		select {
		case <-arrived:
		case <-ctx.Done():
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the node has not received the gang's list")
		}
	}
}

// gangListEvent wakes the supervisor after the fetch of a list has ended.
type gangListEvent struct{}

func (gangListEvent) apply(*supervisor) {}

// completeAssignments adds the gang's list to each assignment whose task has yet to start, and starts to
// fetch the missing lists. The journal then has the complete assignment, so a restarted agent needs no list.
func (sup *supervisor) completeAssignments(ctx context.Context) {
	sup.gangLists.retain(sup.desired)
	for id, a := range sup.desired {
		if a.GangList == nil || sup.tasks[id] != nil || a.GetTask().GetDesired() != pb.TaskDesired_TASK_DESIRED_RUN {
			continue
		}
		list, fetch := sup.gangLists.find(ctx, attemptOf(a), a.GangList)
		if list != nil {
			ganglist.Expand(a, list)
		}
		if fetch != nil {
			sup.work.Go(func() {
				fetch()
				sup.post(gangListEvent{})
			})
		}
	}
}
