package hosthub

import (
	"context"
	"fmt"
	"time"

	"llmos/transport/codec/gradient"
	"llmos/transport/collective"
)

// runCollectives runs collectives in order, each as soon as every local rank has requested it. It
// returns when all ranks have left or an error occurs.
func (h *hub) runCollectives(ctx context.Context) error {
	stallTimer := time.NewTimer(0)
	<-stallTimer.C
	for {
		if err := h.awaitRequests(ctx, stallTimer); err != nil {
			return err
		}
		first := h.ranks[0].pending[0]
		for _, m := range h.ranks {
			next := m.pending[0]
			if m.pending = m.pending[1:]; len(m.pending) == 0 {
				m.pending = nil
			}
			<-m.pendingSlots
			if !next.isSameCollective(first) {
				return h.newRankError(m.rank, "was out of sync", fmt.Sprintf("that rank %s, but rank %d %s", next, h.ranks[0].rank, first))
			}
			m.current = next
		}
		if first.Kind == kindLeave {
			return nil
		}
		if err := h.runCollective(ctx, first); err != nil {
			if cause := context.Cause(ctx); cause != nil {
				return cause
			}
			return err
		}
		h.sequence.Add(1)
		for _, m := range h.ranks {
			if _, err := m.conn.Write(doneReply); err != nil {
				return h.disconnectError(m, err)
			}
		}
	}
}

// awaitRequests processes events until every local rank has requested a collective or left. A late
// rank times out after the stall timeout.
func (h *hub) awaitRequests(ctx context.Context, stallTimer *time.Timer) error {
	defer stallTimer.Stop()
	waiting := false
	for {
		missing, requested := -1, false
		for _, m := range h.ranks {
			m.processUnmapRequests()
			if len(m.pending) == 0 {
				missing = m.rank
			} else {
				requested = requested || m.pending[0].Kind != kindLeave
			}
		}
		if missing < 0 {
			return nil
		}
		if requested && !waiting {
			waiting = true
			stallTimer.Reset(h.stallTimeout())
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-stallTimer.C:
			return h.newRankError(missing, fmt.Sprintf("did not respond for %v", h.stallTimeout()), "")
		case e := <-h.events:
			if err := h.handleEvent(e); err != nil {
				return err
			}
		}
	}
}

// handleEvent processes one request or read error from a local rank.
func (h *hub) handleEvent(e rankEvent) error {
	m := e.sender
	if e.err != nil {
		<-m.pendingSlots
		if len(m.pending) > 0 && m.pending[len(m.pending)-1].Kind == kindLeave {
			return nil // the rank announced that it was leaving
		}
		return h.disconnectError(m, e.err)
	}
	switch e.request.Kind {
	case kindMap:
		<-m.pendingSlots
		s, err := mapSegment(e.fd, e.request.Count)
		if err == nil && (len(m.segments) >= maxSegments || m.segments[e.request.Segment] != nil || e.request.Segment == 0) {
			s.close()
			err = fmt.Errorf("cannot map shared memory segment %d: the ID is invalid or in use, or the rank has too many segments (%d)", e.request.Segment, len(m.segments))
		}
		if err != nil {
			return h.newRankError(m.rank, "violated the protocol", err.Error())
		}
		m.segments[e.request.Segment] = s
	default: // includes kindUnmap, because earlier requests may still use the segment
		m.pending = append(m.pending, e.request)
	}
	return nil
}

// processUnmapRequests handles the kindUnmap requests at the head of the rank's queue. It must not
// be called during a collective.
func (c *rankConn) processUnmapRequests() {
	for len(c.pending) > 0 && c.pending[0].Kind == kindUnmap {
		id := c.pending[0].Segment
		if s := c.segments[id]; s != nil {
			s.close()
			delete(c.segments, id)
		}
		c.pending = c.pending[1:]
		<-c.pendingSlots
	}
}

// currentVector returns the shared memory that the rank's current request refers to.
func (c *rankConn) currentVector() ([]float32, error) {
	r := c.current
	if r.Operation == opBarrier || r.Count == 0 {
		return nil, nil
	}
	s := c.segments[r.Segment]
	if s == nil {
		return nil, fmt.Errorf("shared memory segment %d is not mapped", r.Segment)
	}
	return s.floatsAt(r.Offset, r.Count)
}

// runCollective runs the collective r for all local ranks.
func (h *hub) runCollective(ctx context.Context, r request) error {
	v := localVectors{parts: make([][]float32, len(h.ranks)), scale: r.Scale}
	for i, m := range h.ranks {
		part, err := m.currentVector()
		if err != nil {
			return h.newRankError(m.rank, "violated the protocol", err.Error())
		}
		v.parts[i] = part
	}
	switch r.Operation {
	case opAllReduce:
		return h.allReduce(ctx, r, v)
	case opBroadcast:
		return h.broadcast(ctx, r, v)
	case opAllGather, opReduceScatter:
		if r.Count%uint64(h.cfg.Group.World) != 0 {
			return fmt.Errorf("cannot run %s: %d elements cannot be divided equally among %d ranks", r.Operation, r.Count, h.cfg.Group.World)
		}
		if r.Operation == opAllGather {
			return h.allGather(ctx, v)
		}
		return h.reduceScatter(ctx, v)
	}
	if h.group != nil {
		return h.group.Barrier(ctx)
	}
	return nil
}

func (h *hub) allReduce(ctx context.Context, r request, v localVectors) error {
	if h.group == nil {
		v.allReduceInPlace()
		return nil
	}
	residual, err := h.residualBuffer(r)
	if err != nil {
		return err
	}
	codec := gradient.Codec(r.Codec)
	if r.Codec == codecAuto {
		codec = h.uplink.codec
	}
	return h.group.Exchange(ctx, collective.Exchange{Vector: v, Length: int(r.Count), Reduce: true, Spread: true, Codec: codec, Residual: residual})
}

// residualBuffer returns the host's residual vector, which the lowest local rank provides, or nil
// if there is none.
func (h *hub) residualBuffer(r request) ([]float32, error) {
	m := h.ranks[0]
	if m.current.ResidualSegment == 0 {
		return nil, nil
	}
	s := m.segments[m.current.ResidualSegment]
	if s == nil {
		return nil, h.newRankError(m.rank, "violated the protocol", "the shared memory segment of the residual is not mapped")
	}
	residual, err := s.floatsAt(m.current.ResidualOffset, r.Count)
	if err != nil {
		return nil, h.newRankError(m.rank, "violated the protocol", err.Error())
	}
	return residual, nil
}

func (h *hub) broadcast(ctx context.Context, r request, v localVectors) error {
	root := int(r.Root)
	if root >= h.cfg.Group.World {
		return fmt.Errorf("invalid broadcast root rank %d: must be from 0 to %d", root, h.cfg.Group.World-1)
	}
	from := 0
	for i, m := range h.ranks {
		if m.rank == root {
			from = i
		}
	}
	if h.group != nil {
		err := h.group.Exchange(ctx, collective.Exchange{Vector: sliceVector{v.parts[from]}, Length: int(r.Count), Reduce: true, Spread: true,
			Single: true, Root: h.group.Speaker(root)})
		if err != nil {
			return err
		}
	}
	v.broadcastFrom(from)
	return nil
}
