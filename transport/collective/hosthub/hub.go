// Package hosthub runs the collectives for all ranks of an attempt on one host. The hub maps the shared
// memory that holds the ranks' vectors, sums the vectors in place, and represents its ranks to the
// hubs of other hosts. A gradient is therefore never copied within a host, and crosses the network
// once per host. A rank can be written in any language, because a rank needs only a socket and a
// memory mapping.
//
// # Connecting to the hub
//
// The hub listens on an abstract Unix socket whose name is derived from the attempt key. Abstract
// sockets are reachable from containers that share the host's network namespace, leave no file
// behind and disappear with the process. Both sides prove possession of the key. A rank passes
// shared memory as a file descriptor. The memory has no name that another process could find, and
// the kernel frees the memory when the last process that uses it exits.
//
// The protocol is defined in request.go. The Python client is in agent/sdk/python.
package hosthub

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"llmos/transport/collective"
)

const (
	maxPendingRequests = 64 // queued requests per rank
	maxSegments        = 4096
	maxLocalRanks      = 256
)

// config identifies the attempt and the ranks that a hub serves.
type config struct {
	// Group is the attempt's configuration for the lowest local rank. No address is needed if all
	// ranks are local.
	Group collective.Config
	Local int    // number of ranks on this host
	Node  string // the agent's node ID, which distinguishes several agents on one machine
}

// configFromEnv builds a config from the variables that collective.FromEnv reads, plus
// LOCAL_WORLD_SIZE and LLMOS_NODE_ID.
func configFromEnv() (config, error) {
	group, err := collective.FromEnv()
	if err != nil {
		return config{}, err
	}
	c := config{Group: group, Local: group.World, Node: os.Getenv("LLMOS_NODE_ID")}
	if text := os.Getenv("LOCAL_WORLD_SIZE"); text != "" {
		if c.Local, err = strconv.Atoi(text); err != nil || c.Local < 1 || c.Local > group.World {
			return config{}, fmt.Errorf("LOCAL_WORLD_SIZE is %q, but must be a number from 1 to %d", text, group.World)
		}
	}
	if c.Local > maxLocalRanks {
		return config{}, fmt.Errorf("this host has %d ranks; the limit is %d", c.Local, maxLocalRanks)
	}
	return c, nil
}

// hub serves the ranks of one host. Create a hub with Listen.
type hub struct {
	cfg      config
	listener *net.UnixListener
	group    *collective.Group // nil if all ranks are local
	ranks    []*rankConn       // sorted by rank
	events   chan rankEvent
	uplink   uplinkStats
	cancel   context.CancelCauseFunc
	sequence atomic.Uint64 // number of completed collectives; read concurrently for error messages
	staging  []float32
	rankErr  *collective.RankError // set if a rank caused the hub to fail
	readers  sync.WaitGroup
}

// rankConn is the connection to one local rank.
type rankConn struct {
	rank         int
	conn         *net.UnixConn
	segments     map[uint32]*sharedSegment
	pending      []request
	current      request       // request of the running collective
	pendingSlots chan struct{} // semaphore that limits the number of queued requests
	left         bool          // the rank has sent kindLeave; used only by readRequests
}

// rankEvent is a request or read error from a local rank.
type rankEvent struct {
	sender  *rankConn
	request request
	fd      int // descriptor passed with a kindMap request, otherwise -1
	err     error
}

// Listen binds the attempt's socket on this host and returns a hub that is ready to Serve.
func Listen(c config) (*hub, error) {
	if c.Local < 1 || c.Local > c.Group.World || c.Local > maxLocalRanks {
		return nil, fmt.Errorf("invalid number of local ranks %d for world size %d", c.Local, c.Group.World)
	}
	name, err := socketName(c.Group.Key, c.Node)
	if err != nil {
		return nil, err
	}
	l, err := net.ListenUnix("unixpacket", &net.UnixAddr{Name: name, Net: "unixpacket"})
	if err != nil {
		return nil, fmt.Errorf("listen for the ranks of this host: %w", err)
	}
	return &hub{cfg: c, listener: l, events: make(chan rankEvent, c.Local)}, nil
}

// Serve waits for the local ranks, connects to the hubs of the other hosts, and runs collectives
// until all local ranks have left. Any error is also sent to the local ranks, and names the rank at
// fault if there is one.
func (h *hub) Serve(ctx context.Context) error {
	ctx, h.cancel = context.WithCancelCause(ctx)
	defer h.close()
	if err := h.acceptRanks(ctx); err != nil {
		return h.notifyRanksOfError(err)
	}
	if err := h.joinRemoteHubs(ctx); err != nil {
		return h.notifyRanksOfError(cmp.Or(context.Cause(ctx), err))
	}
	for _, m := range h.ranks {
		if err := sendReply(m.conn, statusReady, h.uplink.readyMessage(h)); err != nil {
			return h.notifyRanksOfError(h.disconnectError(m, err))
		}
	}
	return h.notifyRanksOfError(h.runCollectives(ctx))
}

// handshakeResult is the outcome of the handshake on one accepted connection.
type handshakeResult struct {
	conn *rankConn
	err  error
}

// acceptRanks accepts connections until all local ranks have connected. Handshakes run
// concurrently, so an unresponsive client does not delay the ranks. The hub reads from each rank at
// once, so that it detects the rank's exit while it waits for the other ranks.
func (h *hub) acceptRanks(serving context.Context) error {
	ctx, cancel := context.WithTimeout(serving, h.joinTimeout())
	results := make(chan handshakeResult)
	var all sync.WaitGroup
	all.Go(func() { h.acceptLoop(ctx, results) })
	defer func() {
		cancel()
		h.listener.Close()
		all.Wait()
	}()
	var lastRejection error
	for len(h.ranks) < h.cfg.Local {
		select {
		case g := <-results:
			if g.err == nil {
				g.err = h.addRank(g.conn)
			}
			if g.err != nil {
				lastRejection = g.err
				g.conn.conn.Close()
				continue
			}
			h.readers.Go(func() { h.readRequests(serving, g.conn) })
		case <-ctx.Done():
			if cause := context.Cause(serving); cause != nil {
				return cause
			}
			ranks := make([]int, len(h.ranks))
			for i, m := range h.ranks {
				ranks[i] = m.rank
			}
			return errors.Join(fmt.Errorf("expected %d ranks on this host, but only ranks %v connected within %v", h.cfg.Local, ranks, h.joinTimeout()), lastRejection)
		}
	}
	return nil
}

// acceptLoop authenticates each incoming connection and sends the outcome to results, until the
// listener is closed.
func (h *hub) acceptLoop(ctx context.Context, results chan<- handshakeResult) {
	var all sync.WaitGroup
	defer all.Wait()
	slots := make(chan struct{}, maxLocalRanks)
	for {
		conn, err := h.listener.AcceptUnix()
		if err != nil {
			return
		}
		select {
		case slots <- struct{}{}:
		case <-ctx.Done():
			conn.Close()
			return
		}
		all.Go(func() {
			defer func() { <-slots }()
			stop := context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })
			rank, err := h.authenticateRank(conn)
			if !stop() && err == nil {
				err = context.Cause(ctx) // the AfterFunc has expired the connection's deadline, or is about to
			}
			g := handshakeResult{&rankConn{rank: rank, conn: conn, segments: map[uint32]*sharedSegment{}, pendingSlots: make(chan struct{}, maxPendingRequests)}, err}
			select {
			case results <- g:
			case <-ctx.Done():
				conn.Close()
			}
		})
	}
}

// addRank inserts m into h.ranks in rank order. It rejects a duplicate rank.
func (h *hub) addRank(m *rankConn) error {
	at := 0
	for ; at < len(h.ranks) && h.ranks[at].rank <= m.rank; at++ {
		if h.ranks[at].rank == m.rank {
			return fmt.Errorf("rank %d connected twice", m.rank)
		}
	}
	h.ranks = append(h.ranks[:at], append([]*rankConn{m}, h.ranks[at:]...)...)
	return nil
}

// joinTimeout returns how long the hub waits for the ranks to join. A rank can be as late for the
// first collective as for any other. The minimum leaves time for the processes to start.
func (h *hub) joinTimeout() time.Duration {
	if h.cfg.Group.JoinWithin > 0 {
		return h.cfg.Group.JoinWithin
	}
	return max(h.stallTimeout(), time.Minute)
}

func (h *hub) stallTimeout() time.Duration {
	if h.cfg.Group.Stall > 0 {
		return h.cfg.Group.Stall
	}
	return 2 * time.Minute
}

// joinRemoteHubs joins the group of hubs as the proxy for all local ranks, and measures the
// network.
func (h *hub) joinRemoteHubs(ctx context.Context) error {
	if h.cfg.Local == h.cfg.Group.World {
		return nil
	}
	c := h.cfg.Group
	// Only the hub of a late rank can name that rank, so the other hubs wait 10% longer.
	c.JoinWithin = h.joinTimeout() + h.joinTimeout()/10
	c.Stall = h.stallTimeout() + h.stallTimeout()/10
	c.Rank, c.Also = h.ranks[0].rank, nil
	for _, m := range h.ranks[1:] {
		c.Also = append(c.Also, m.rank)
	}
	var err error
	if h.group, err = collective.Join(ctx, c); err != nil {
		return err
	}
	return h.uplink.measure(ctx, h.group)
}

// readRequests forwards a rank's requests to h.events until the connection ends. An unexpected
// disconnect immediately cancels any running exchange with other hosts.
func (h *hub) readRequests(ctx context.Context, m *rankConn) {
	for {
		e := rankEvent{sender: m}
		e.request, e.fd, e.err = readRequest(m.conn)
		if e.err != nil && !m.left {
			h.cancel(h.disconnectError(m, e.err))
		}
		m.left = m.left || e.request.Kind == kindLeave
		select {
		case m.pendingSlots <- struct{}{}:
		case <-ctx.Done():
			closeFD(e.fd)
			return
		}
		select {
		case h.events <- e:
		case <-ctx.Done():
			closeFD(e.fd)
			return
		}
		if e.err != nil {
			return
		}
	}
}

// disconnectError returns the error for a rank that disconnected without sending kindLeave.
func (h *hub) disconnectError(m *rankConn, err error) error {
	detail := ""
	if !isEOF(err) {
		detail = err.Error()
	}
	return h.newRankError(m.rank, "closed its connection", detail)
}

// newRankError returns a collective.RankError for a local rank.
func (h *hub) newRankError(rank int, problem, detail string) error {
	return &collective.RankError{Job: h.cfg.Group.Job, Epoch: h.cfg.Group.Epoch, Rank: rank, Problem: problem,
		During: fmt.Sprintf("collective %d", h.sequence.Load()), Detail: detail, Via: -1}
}

// notifyRanksOfError sends err, if not nil, to every local rank and returns err.
func (h *hub) notifyRanksOfError(err error) error {
	if err == nil {
		return nil
	}
	errors.As(err, &h.rankErr)
	for _, m := range h.ranks {
		m.conn.SetWriteDeadline(time.Now().Add(time.Second))
		// A rank that misses the reply sees the connection close.
		_ = sendReply(m.conn, statusError, newErrorReply(err))
	}
	return err
}

// close closes all connections, waits for the reader goroutines and unmaps the shared memory.
func (h *hub) close() {
	h.cancel(nil)
	for _, m := range h.ranks {
		m.conn.CloseRead()
	}
	h.readers.Wait()
	for _, m := range h.ranks {
		// Drain unread requests, or the rank would get a reset instead of the last reply.
		_, _ = io.Copy(io.Discard, m.conn)
		m.conn.Close()
	}
	for len(h.events) > 0 {
		closeFD((<-h.events).fd)
	}
	for _, m := range h.ranks {
		for _, s := range m.segments {
			s.close()
		}
	}
	if h.group != nil && h.rankErr != nil {
		h.group.Abort(h.rankErr)
	} else if h.group != nil {
		h.group.Close()
	}
}
