package collective

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"llmos/transport/codec/gradient"
)

// exchangeState is the state of one running collective over a vector. Each rank sends its
// contributions, called parts, to the owners of the slices. Each owner adds the parts and sends the
// sums to all ranks. In a broadcast, only the root sends parts.
//
// During the exchange, each connection has one reader goroutine and one writer goroutine. A reader
// consumes only the frames of this exchange, so frames from a rank that is ahead wait in the
// kernel's buffers. Readers never wait for writers, which rules out deadlock.
//
// Parts stay encoded until all parts of a chunk have arrived. The owner encodes a sum once and uses
// the decoded value itself, so all replicas stay bit-identical.
type exchangeState struct {
	*failureMonitor
	Exchange
	op        operation
	seq       uint32
	chunkSize int            // elements per chunk
	slices    []elementRange // indexed by rank
	ownSlice  elementRange   // this rank's slice
	sums      [][]byte

	cond    *sync.Cond // uses failureMonitor.mu
	arrived []int      // by rank: number of parts received from that rank
	sent    []int      // by rank: number of parts sent to that rank
	summed  int        // number of chunks of ownSlice that have been reduced
}

// runExchange runs one collective over float32 values.
func (g *Group) runExchange(ctx context.Context, params Exchange) error {
	op := params.operation()
	seq, err := g.beginCollective(op)
	if err != nil {
		return err
	}
	members := g.Members()
	if len(members) == 1 {
		return g.endCollective(nil) // with a single member, the vector is already the result
	}
	x := &exchangeState{failureMonitor: g.newFailureMonitor(op, seq), Exchange: params, op: op, seq: seq,
		chunkSize: elementsPerChunk(params.Codec), slices: params.slicesByRank(members, g.cfg.World),
		arrived: make([]int, g.cfg.World), sent: make([]int, g.cfg.World)}
	x.ownSlice = x.slices[g.cfg.Rank]
	x.sums = make([][]byte, x.numChunks(x.ownSlice))
	x.cond = sync.NewCond(&x.mu)
	x.wake = x.cond.Broadcast
	stop := x.haltOnCancel(ctx)
	var all sync.WaitGroup
	for _, l := range g.peers {
		if l == nil {
			continue
		}
		if x.contributes(l.rank) {
			l.parts = slices.Grow(l.parts[:0], len(x.sums))[:len(x.sums)]
		}
		done := make(chan struct{})
		all.Go(func() {
			defer close(done)
			x.receiveLoop(l)
		})
		all.Go(func() { x.sendLoop(l, done) })
	}
	x.reduceOwnSlice()
	all.Wait()
	stop()
	return g.endCollective(x.rootCause())
}

// numChunks returns the number of chunks, and therefore frames, in slice s.
func (e *exchangeState) numChunks(s elementRange) int {
	return (s.len() + e.chunkSize - 1) / e.chunkSize
}

// chunkSpan returns the elements of chunk i of slice s.
func (e *exchangeState) chunkSpan(s elementRange, i int) elementRange {
	from := s.from + i*e.chunkSize
	return elementRange{from, min(from+e.chunkSize, s.to)}
}

// contributes reports whether rank sends parts in this exchange.
func (e *exchangeState) contributes(rank int) bool {
	return e.Reduce && (!e.Single || e.Root == rank)
}

// residualFor returns the residual of the given elements, or nil if there is no residual.
func (e *exchangeState) residualFor(at elementRange) []float32 {
	if e.Residual == nil {
		return nil
	}
	return e.Residual[at.from:at.to]
}

// receiveLoop receives a peer's parts of this rank's slice and the sums of the peer's slice.
func (e *exchangeState) receiveLoop(l *peerConn) {
	remote := e.slices[l.rank]
	parts, sums, partsWanted, sumsWanted := 0, 0, 0, 0
	if e.contributes(l.rank) {
		partsWanted = len(e.sums)
	}
	if e.Spread {
		sumsWanted = e.numChunks(remote)
	}
	for parts < partsWanted || sums < sumsWanted {
		h, body, ok := e.readFrame(l, e.op, e.seq)
		if !ok {
			return
		}
		var err error
		switch {
		case h.codec != e.Codec:
			// The other ranks receive this text too, so it names both ranks.
			err = fmt.Errorf("rank %d uses the codec %s, but rank %d uses the codec %s", l.rank, h.codec, e.g.cfg.Rank, e.Codec)
		case h.kind == kindPart && parts < partsWanted && e.isExpectedFrame(h, e.g.cfg.Rank, parts, e.ownSlice):
			l.parts[parts], l.readBuf = body, l.parts[parts]
			parts++
			e.setCounterAndWake(&e.arrived[l.rank], parts)
		case h.kind == kindSum && sums < sumsWanted && e.isExpectedFrame(h, l.rank, sums, remote):
			err = e.storeReceivedSum(l.rank, e.chunkSpan(remote, sums), sums, body)
			sums++
		default:
			err = fmt.Errorf("that rank sent an unexpected chunk %d of slice %d (%d bytes); all ranks must pass %d elements",
				h.chunk, h.slice, h.length, e.Length)
		}
		if err != nil {
			e.reportFailure(failureReport{err: e.newRankError(l.rank, "was out of sync", err.Error()), definitive: true})
			return
		}
	}
}

// storeReceivedSum decodes the sum of a chunk from its owner into the result vector.
func (e *exchangeState) storeReceivedSum(owner int, at elementRange, chunk int, code []byte) error {
	// The sum may overwrite the memory of this rank's part, so that part must already be sent.
	if e.contributes(e.g.cfg.Rank) && !e.hasSentChunk(owner, chunk) {
		return fmt.Errorf("that rank sent a sum before it had received all inputs")
	}
	if err := e.Codec.Decode(e.Vector.Target(at.from, at.len()), code); err != nil {
		return err
	}
	e.Vector.Done(at.from, at.len())
	return nil
}

// isExpectedFrame reports whether h has the slice, chunk index and length of the next expected
// chunk.
func (e *exchangeState) isExpectedFrame(h frameHeader, owner, chunk int, slice elementRange) bool {
	upper := e.Codec.EncodedMax(e.chunkSpan(slice, chunk).len())
	return int(h.slice) == owner && int(h.chunk) == chunk && (int(h.length) == upper || e.Codec == gradient.TopK && int(h.length) < upper)
}

func (e *exchangeState) setCounterAndWake(counter *int, value int) {
	e.mu.Lock()
	*counter = value
	e.cond.Broadcast()
	e.mu.Unlock()
}

func (e *exchangeState) hasSentChunk(rank, chunk int) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.sent[rank] > chunk
}

// sendLoop sends a peer this rank's parts of the peer's slice, and the sums of this rank's slice as
// they become ready. Sums have priority because other ranks are waiting for them. done is closed
// when the connection's receiveLoop returns.
func (e *exchangeState) sendLoop(l *peerConn, done <-chan struct{}) {
	remote := e.slices[l.rank]
	parts, sums, partsWanted, sumsWanted := 0, 0, 0, 0
	if e.contributes(e.g.cfg.Rank) {
		partsWanted = e.numChunks(remote)
	}
	if e.Spread {
		sumsWanted = len(e.sums)
	}
	for parts < partsWanted || sums < sumsWanted {
		ready, ok := e.waitUntil(func() bool { return parts < partsWanted || e.summed > sums })
		if !ok || !e.extendWriteDeadline(l) {
			return
		}
		h := frameHeader{kind: kindPart, op: e.op, codec: e.Codec, slice: uint16(l.rank), chunk: uint32(parts), seq: e.seq}
		if ready > sums && sums < sumsWanted {
			h.kind, h.slice, h.chunk = kindSum, uint16(e.g.cfg.Rank), uint32(sums)
			l.encodeFrame(h, e.sums[sums])
			sums++
		} else {
			at := e.chunkSpan(remote, parts)
			l.encodeFrame(h, e.encodeChunk(&l.code, e.Vector.Load(l.scratchFloats(at.len()), at.from), at))
			// Count the part after copying and before sending, so that the count is up to date when
			// storeReceivedSum handles the reply.
			parts++
			e.setCounterAndWake(&e.sent[l.rank], parts)
		}
		if err := l.flushFrame(); err != nil {
			e.reportWriteError(l, err, e.op, e.seq, done)
			return
		}
	}
}

// encodeChunk returns the wire encoding of values. For the Exact codec, the result aliases values.
// For other codecs, the result is stored in *buffer.
func (e *exchangeState) encodeChunk(buffer *[]byte, values []float32, at elementRange) []byte {
	if e.Codec == gradient.Exact {
		return gradient.Bytes(values)
	}
	*buffer = e.Codec.Encode((*buffer)[:0], values, e.residualFor(at))
	return *buffer
}

// waitUntil blocks until condition holds and returns the number of reduced chunks. ok is false if
// the collective has been halted.
func (e *exchangeState) waitUntil(condition func() bool) (summed int, ok bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for !e.halted && !condition() {
		e.cond.Wait()
	}
	return e.summed, !e.halted
}

// reduceOwnSlice adds the parts of this rank's slice, chunk by chunk, in rank order.
func (e *exchangeState) reduceOwnSlice() {
	own := make([]float32, min(e.chunkSize, e.ownSlice.len()))
	for chunk := range e.sums {
		_, ok := e.waitUntil(func() bool {
			for _, l := range e.g.peers {
				if l != nil && e.contributes(l.rank) && e.arrived[l.rank] <= chunk {
					return false
				}
			}
			return true
		})
		if !ok {
			return
		}
		at := e.chunkSpan(e.ownSlice, chunk)
		buffer := e.g.sumBufferFor(chunk, at.len())
		total := buffer.total
		if err := e.sumChunkParts(total, own[:at.len()], at, chunk); err != nil {
			e.reportFailure(*err)
			return
		}
		target := e.Vector.Target(at.from, at.len())
		if e.Spread {
			e.sums[chunk] = e.encodeChunk(&buffer.code, total, at)
		}
		if e.Spread && e.Codec != gradient.Exact {
			if err := e.Codec.Decode(target, e.sums[chunk]); err != nil {
				panic("collective: cannot decode this rank's own sum: " + err.Error())
			}
		} else {
			copy(target, total)
		}
		e.Vector.Done(at.from, at.len())
		e.setCounterAndWake(&e.summed, chunk+1)
	}
}

// sumChunkParts stores the sum of all parts of a chunk in total. The first part is copied rather
// than added to zero, so a single part is preserved bit for bit.
func (e *exchangeState) sumChunkParts(total, own []float32, at elementRange, chunk int) *failureReport {
	first := true
	for _, rank := range e.g.Members() {
		var err error
		switch {
		case rank == e.g.cfg.Rank:
			if e.Reduce && !e.contributes(rank) {
				continue
			}
			if part := e.Vector.Load(own, at.from); first {
				copy(total, part)
			} else {
				gradient.Add(total, part)
			}
		case !e.contributes(rank):
			continue
		case first:
			err = e.Codec.Decode(total, e.g.peers[rank].parts[chunk])
		default:
			err = e.Codec.Accumulate(total, e.g.peers[rank].parts[chunk])
		}
		if err != nil {
			return &failureReport{err: e.newRankError(rank, "violated the protocol", err.Error()), definitive: true}
		}
		first = false
	}
	return nil
}
