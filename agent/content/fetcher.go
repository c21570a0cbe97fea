package content

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/swarm"
)

const (
	routeTimeout        = 10 * time.Second // time to wait for the leader to send a route
	ticketRenewalMargin = time.Hour        // a new ticket is requested this long before expiry
)

// Fetcher fetches content from other nodes. It reports pending fetches to the leader, which
// responds with a route: the source nodes and a ticket that authorizes the transfer. A Fetcher is
// safe for concurrent use.
type Fetcher struct {
	swarm   *swarm.Swarm
	store   swarm.Store
	log     *slog.Logger
	changed chan struct{} // signaled when a report should be sent immediately

	mu           sync.Mutex
	pending      map[chunk.Digest]*pendingFetch
	completed    [][]byte // digests fetched since the last report
	reportedIdle bool     // the leader has been told that no fetch is pending
}

// pendingFetch is the state shared by all callers that are fetching the same content.
type pendingFetch struct {
	name         string
	selection    uint64        // see pb.Transfer.Selection
	roundPart    uint64        // see pb.Transfer.RoundPart
	ended        chan struct{} // closed when the last caller has left
	waiters      int
	startedAt    time.Time
	foreground   bool
	route        *pb.Route     // latest route; nil until one arrives
	ticketExpiry time.Time     // expiry of the route's ticket
	routed       chan struct{} // closed when the next route arrives
}

// FetchRequest describes content to fetch.
type FetchRequest struct {
	Digest     chunk.Digest
	Name       string // display name
	Files      chunk.FileSet
	Background bool
	RoundPart  uint64 // see pb.Transfer.RoundPart
	// Sources to try in addition to those in the leader's route.
	FallbackSources []*pb.CheckpointSource
}

func newFetcher(s *swarm.Swarm, store swarm.Store, log *slog.Logger) *Fetcher {
	return &Fetcher{swarm: s, store: store, log: log, changed: make(chan struct{}, 1), pending: map[chunk.Digest]*pendingFetch{}, reportedIdle: true}
}

// fetch fetches content into the store. It returns the leader's error if there is no source, or
// else the result of the swarm transfer.
func (ft *Fetcher) fetch(ctx context.Context, p FetchRequest) error {
	selection := p.Files.ID()
	for !ft.store.HasFiles(p.Digest, p.Files) {
		e, joined := ft.registerFetch(p, selection, func(other uint64) bool { return other == selection || other == 0 })
		if joined {
			err := ft.routeAndFetch(ctx, p, e)
			ft.unregisterFetch(p.Digest, e, err == nil && e.selection == selection)
			return err
		}
		select { // the leader tracks one selection of a content for each node
		case <-e.ended:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// locate returns a route for reading chunks of content directly from the nodes that store the content.
func (ft *Fetcher) locate(ctx context.Context, d chunk.Digest, name string) (*pb.Route, error) {
	// No other node has this selection, so the leader builds no chain.
	e, _ := ft.registerFetch(FetchRequest{Digest: d, Name: name}, rand.Uint64()|1, func(uint64) bool { return true })
	defer ft.unregisterFetch(d, e, false)
	return ft.waitForRoute(ctx, e)
}

func (ft *Fetcher) routeAndFetch(ctx context.Context, p FetchRequest, e *pendingFetch) error {
	route, err := ft.waitForRoute(ctx, e)
	if err != nil {
		return err
	}
	o := swarm.FetchRequest{Ticket: route.GetTicket(), Sources: routeSources(route), Files: p.Files, Background: p.Background, Name: p.Name, Base: ft.chooseDeltaBase(route)}
	for _, from := range p.FallbackSources {
		o.Fallback = append(o.Fallback, swarm.Source{NodeID: from.GetNodeId(), Addr: from.GetAddr()})
	}
	return ft.swarm.Fetch(ctx, o)
}

// registerFetch returns the pending fetch of the content. joined is false if that fetch has a selection
// that canJoin rejects. Otherwise the caller must call unregisterFetch.
func (ft *Fetcher) registerFetch(p FetchRequest, selection uint64, canJoin func(selection uint64) bool) (e *pendingFetch, joined bool) {
	ft.mu.Lock()
	defer ft.mu.Unlock()
	e = ft.pending[p.Digest]
	if e == nil {
		e = &pendingFetch{name: p.Name, selection: selection, startedAt: time.Now(), routed: make(chan struct{}), ended: make(chan struct{})}
		ft.pending[p.Digest] = e
		ft.notifyChanged()
	}
	if !canJoin(e.selection) {
		return e, false
	}
	e.waiters++
	e.foreground = e.foreground || !p.Background
	e.roundPart = cmp.Or(p.RoundPart, e.roundPart)
	return e, true
}

func (ft *Fetcher) unregisterFetch(d chunk.Digest, e *pendingFetch, completed bool) {
	ft.mu.Lock()
	defer ft.mu.Unlock()
	if e.waiters--; e.waiters > 0 {
		return
	}
	delete(ft.pending, d)
	close(e.ended)
	if completed {
		ft.completed = append(ft.completed, d[:])
	}
	ft.notifyChanged()
}

// notifyChanged triggers an immediate report to the leader. ft.mu must be held.
func (ft *Fetcher) notifyChanged() {
	ft.reportedIdle = false
	select {
	case ft.changed <- struct{}{}:
	default:
	}
}

// waitForRoute waits up to routeTimeout for the leader to send a route.
func (ft *Fetcher) waitForRoute(ctx context.Context, e *pendingFetch) (*pb.Route, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, routeTimeout, ErrNoLeader)
	defer cancel()
	for {
		ft.mu.Lock()
		route, routed := e.route, e.routed
		if route.GetFault() != nil {
			e.route = nil // make the next attempt request a new route
		}
		ft.mu.Unlock()
		if f := route.GetFault(); f != nil {
			return nil, fault.Of(f)
		}
		if route != nil {
			return route, nil
		}
		select {
		case <-routed:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// ErrNoLeader means that a read or a fetch failed while the node could not reach a leader.
var ErrNoLeader = fmt.Errorf("the leader did not report the location of the content within %s", routeTimeout)

// Changed returns a channel that is signaled when TransferReport should be sent immediately.
func (ft *Fetcher) Changed() <-chan struct{} { return ft.changed }

// ActiveFetches returns the progress of the current transfers from other nodes.
func (ft *Fetcher) ActiveFetches() []swarm.Progress { return ft.swarm.FetchProgress() }

// SetRoute applies a route received from the leader.
func (ft *Fetcher) SetRoute(r *pb.Route) {
	d, err := chunk.DigestFromBytes(r.GetContentSha256())
	if err != nil {
		return
	}
	t := &pb.Ticket{}
	if err := proto.Unmarshal(r.GetTicket().GetTicket(), t); err != nil {
		ft.log.Warn("failed to decode the transfer ticket from the leader", "error", err)
		return
	}
	ft.mu.Lock()
	if e := ft.pending[d]; e != nil {
		e.route, e.ticketExpiry = r, time.UnixMilli(t.GetExpiresMs())
		close(e.routed)
		e.routed = make(chan struct{})
	}
	ft.mu.Unlock()
	if r.GetFault() == nil {
		ft.swarm.UpdateSources(d, routeSources(r), r.GetTicket())
	}
}

func routeSources(r *pb.Route) (out []swarm.Source) {
	for _, s := range r.GetSources() {
		out = append(out, swarm.Source{NodeID: s.GetNodeId(), Addr: s.GetAddr()})
	}
	return out
}

// chooseDeltaBase returns the base for delta encoding: the first of the ticket's bases that is
// complete on this node, or the zero digest.
func (ft *Fetcher) chooseDeltaBase(r *pb.Route) (none chunk.Digest) {
	t := &pb.Ticket{}
	if err := proto.Unmarshal(r.GetTicket().GetTicket(), t); err != nil {
		return none
	}
	for _, b := range t.GetBasesSha256() {
		if d, err := chunk.DigestFromBytes(b); err == nil && ft.store.Has(d) {
			return d
		}
	}
	return none
}

// TransferReport returns the state of all fetches. It returns nil if the previous report already
// showed that none is pending.
func (ft *Fetcher) TransferReport() *pb.Transfers {
	running := map[chunk.Digest]swarm.Progress{}
	for _, p := range ft.swarm.FetchProgress() {
		running[p.Content] = p
	}
	ft.mu.Lock()
	defer ft.mu.Unlock()
	if ft.reportedIdle {
		return nil
	}
	out := &pb.Transfers{WholeSha256: ft.completed}
	ft.completed, ft.reportedIdle = nil, len(ft.pending) == 0
	for d, e := range ft.pending {
		p := running[d]
		out.Transfers = append(out.Transfers, &pb.Transfer{ContentSha256: d[:], Name: e.name, Selection: e.selection, SizeBytes: p.Size, DoneBytes: p.Done, MovedBytes: p.Moved,
			WireBytes: p.Wire, Rate: int64(p.Rate), SourceIds: p.Sources, FailingIds: p.Failing, Background: !e.foreground, Reason: p.Reason,
			RoundPart: e.roundPart, BeganMs: e.startedAt.UnixMilli(),
			TicketWanted: e.route == nil || time.Until(e.ticketExpiry) < ticketRenewalMargin})
	}
	return out
}
