package swarm

import (
	"slices"

	"llmos/transport/chunk"
)

const (
	maxPendingPerSource = 1024 // outstanding chunk requests per source
	// minStealSpeedup is how many times sooner another source must be able to deliver a chunk
	// before the chunk is reassigned. The margin is needed because a chunk that is already in
	// flight arrives twice.
	minStealSpeedup = 2

	noLane = -1 // no lane has unassigned chunks
)

// chunkPicker decides which chunks to request from which source. Each missing chunk is either
// unassigned or assigned to exactly one source. The picker has no clock; the caller supplies the
// sources' rates. A chunkPicker is not safe for concurrent use.
type chunkPicker struct {
	size            func(i int) int
	laneByChunk     []uint8                 // from assignLanes
	unassigned      [numLanes][]chunk.Range // by lane; sorted and disjoint
	sourceByChunk   map[int]int             // source ID by chunk index
	pendingBySource map[int]*pendingRequest
	remaining       int   // number of missing chunks
	remainingBytes  int64 // total size of the missing chunks
}

// pendingRequest holds the chunks that were requested from one source and have not arrived.
type pendingRequest struct {
	chunks []int // in request order
	bytes  int
	rate   float64 // the source's rate in bytes per second; 0 if unknown
	lanes  [numLanes]laneLoad
}

// laneLoad is the part of a pendingRequest that belongs to one lane.
type laneLoad struct {
	chunks int
	bytes  int
}

// hasPending reports whether source has outstanding requests.
func (p *chunkPicker) hasPending(source int) bool {
	return p.pendingBySource[source] != nil && len(p.pendingBySource[source].chunks) > 0
}

// estimatedSeconds returns how long the source needs to send all pending chunks plus size more
// bytes.
func (p *pendingRequest) estimatedSeconds(size int) float64 {
	return float64(p.bytes+size) / max(p.rate, 1)
}

func newChunkPicker(missing []chunk.Range, laneByChunk []uint8, size func(i int) int) *chunkPicker {
	p := &chunkPicker{size: size, laneByChunk: laneByChunk, sourceByChunk: map[int]int{}, pendingBySource: map[int]*pendingRequest{}}
	for _, r := range missing {
		for i := r.From; i < r.To; i++ {
			p.markMissing(i)
		}
	}
	return p
}

// addSource registers a source with no pending chunks.
func (p *chunkPicker) addSource(source int) { p.pendingBySource[source] = &pendingRequest{} }

// removeSource removes a source and makes its pending chunks unassigned.
func (p *chunkPicker) removeSource(source int) {
	pending := p.pendingBySource[source]
	if pending == nil {
		return
	}
	delete(p.pendingBySource, source)
	slices.Sort(pending.chunks)
	for _, i := range pending.chunks {
		delete(p.sourceByChunk, i)
		p.markUnassigned(i)
	}
}

// markUnassigned adds chunk i to the unassigned ranges of its lane.
func (p *chunkPicker) markUnassigned(i int) {
	lane := p.laneByChunk[i]
	ranges := p.unassigned[lane]
	at, _ := slices.BinarySearchFunc(ranges, i, func(r chunk.Range, i int) int { return r.From - i })
	before := at > 0 && ranges[at-1].To == i
	after := at < len(ranges) && ranges[at].From == i+1
	switch {
	case before && after:
		ranges[at-1].To = ranges[at].To
		ranges = slices.Delete(ranges, at, at+1)
	case before:
		ranges[at-1].To++
	case after:
		ranges[at].From--
	default:
		ranges = slices.Insert(ranges, at, chunk.Range{From: i, To: i + 1})
	}
	p.unassigned[lane] = ranges
}

// setSourceRate records a source's recent rate in bytes per second.
func (p *chunkPicker) setSourceRate(source int, rate float64) {
	if pending := p.pendingBySource[source]; pending != nil {
		pending.rate = rate
	}
}

// needsRequests reports whether pickChunks is due for source. Requests go out in batches of a
// quarter of the window, or earlier if a lane is idle or the leading lane has less than half of its
// share pending.
func (p *chunkPicker) needsRequests(source, window int) bool {
	pending := p.pendingBySource[source]
	if pending.bytes <= window-window/4 || p.idleLane(pending, window) != noLane {
		return true
	}
	lane := p.leadingLane()
	return lane != noLane && pending.lanes[lane].isBelowShare(window/2)
}

// isBelowShare reports whether the lane has less than an equal share of window pending. A lane with
// no pending chunk is always below its share.
func (l laneLoad) isBelowShare(window int) bool {
	return l.chunks == 0 || l.bytes < window/numLanes && l.chunks < maxPendingPerSource/numLanes
}

// pickChunks returns in want the chunks to request from source, so that about window bytes are
// pending. If no chunk is unassigned and source is nearly idle, chunks are reassigned from the
// source that would finish last. In that case from is the previous source, and taken lists the
// requests to cancel there.
func (p *chunkPicker) pickChunks(source, window int) (want []int, from int, taken []int) {
	pending := p.pendingBySource[source]
	if pending == nil {
		return nil, 0, nil
	}
	leading := p.leadingLane()
	if leading == noLane {
		if len(pending.chunks) > 1 {
			return nil, 0, nil
		}
		from, taken = p.stealFromSlowest(source, pending)
		return taken, from, taken
	}
	for pending.bytes < window && len(pending.chunks) < maxPendingPerSource {
		lane := p.leastLoadedLane(pending)
		if lane == noLane {
			break
		}
		want = append(want, p.assignNextChunk(source, pending, lane))
	}
	if len(want) == 0 {
		// The leading lane gets its share even though the window is full. The source may be a relay
		// that receives one file at a time, and then cannot serve the other lanes for minutes.
		for len(p.unassigned[leading]) > 0 && pending.lanes[leading].isBelowShare(window) {
			want = append(want, p.assignNextChunk(source, pending, leading))
		}
	}
	// Every lane gets one chunk, so that a small window does not fall behind a relay that fills all
	// lanes.
	for lane := p.idleLane(pending, window); lane != noLane; lane = p.idleLane(pending, window) {
		want = append(want, p.assignNextChunk(source, pending, lane))
	}
	return want, 0, nil
}

// idleLane returns a lane that has unassigned chunks but no pending chunk, or noLane. A throttled
// fetch has a window below the minimum and no idle lanes, because it requests one chunk at a time.
func (p *chunkPicker) idleLane(pending *pendingRequest, window int) int {
	if window < minRequestWindowBytes {
		return noLane
	}
	for lane, ranges := range p.unassigned {
		if len(ranges) > 0 && pending.lanes[lane].chunks == 0 {
			return lane
		}
	}
	return noLane
}

// leadingLane returns the lane of the lowest unassigned chunk, or noLane.
func (p *chunkPicker) leadingLane() int {
	return p.leastLoadedLane(&pendingRequest{})
}

// leastLoadedLane returns the lane with the least data pending among the lanes that have unassigned
// chunks, or noLane. The requests therefore follow the lanes that the source can serve. Loads are
// rounded down to full chunks and the lowest chunk breaks a tie, which keeps small files in order.
func (p *chunkPicker) leastLoadedLane(pending *pendingRequest) int {
	best := noLane
	var bestLoad, bestChunk int
	for lane, ranges := range p.unassigned {
		if len(ranges) == 0 {
			continue
		}
		load := pending.lanes[lane].bytes / chunk.MaxSize
		next := ranges[0].From
		if best == noLane || load < bestLoad || load == bestLoad && next < bestChunk {
			best = lane
			bestLoad = load
			bestChunk = next
		}
	}
	return best
}

// assignInitialChunks assigns the missing chunks among the first n to source. Those chunks were
// requested before the picker existed.
func (p *chunkPicker) assignInitialChunks(source, n int) {
	pending := p.pendingBySource[source]
	for {
		lane := p.leadingLane()
		if lane == noLane || p.unassigned[lane][0].From >= n {
			return
		}
		p.assignNextChunk(source, pending, lane)
	}
}

// assignNextChunk assigns the lowest unassigned chunk of lane to source and returns the chunk.
func (p *chunkPicker) assignNextChunk(source int, pending *pendingRequest, lane int) int {
	first := &p.unassigned[lane][0]
	i := first.From
	first.From++
	if first.From == first.To {
		p.unassigned[lane] = p.unassigned[lane][1:]
	}
	p.assignChunk(source, pending, i)
	return i
}

func (p *chunkPicker) assignChunk(source int, pending *pendingRequest, i int) {
	p.sourceByChunk[i] = source
	pending.chunks = append(pending.chunks, i)
	size := p.size(i)
	pending.bytes += size
	load := &pending.lanes[p.laneByChunk[i]]
	load.chunks++
	load.bytes += size
}

// stealFromSlowest reassigns chunks to source from the source with the longest estimated time
// remaining, starting with the last requested chunk. It continues while source would deliver the
// chunk minStealSpeedup times sooner.
func (p *chunkPicker) stealFromSlowest(source int, pending *pendingRequest) (from int, chunks []int) {
	var victim *pendingRequest
	for id, other := range p.pendingBySource {
		if id == source || len(other.chunks) == 0 {
			continue
		}
		if victim == nil || other.estimatedSeconds(0) > victim.estimatedSeconds(0) || other.estimatedSeconds(0) == victim.estimatedSeconds(0) && id < from {
			victim, from = other, id
		}
	}
	if victim == nil {
		return 0, nil
	}
	for len(victim.chunks) > 0 {
		last := victim.chunks[len(victim.chunks)-1]
		if pending.estimatedSeconds(p.size(last))*minStealSpeedup > victim.estimatedSeconds(0) {
			break
		}
		p.removePending(last, from)
		p.assignChunk(source, pending, last)
		chunks = append(chunks, last)
	}
	return from, chunks
}

// markReceived records that chunk i has arrived and reports whether the chunk was pending.
func (p *chunkPicker) markReceived(i int) bool {
	source, ok := p.sourceByChunk[i]
	if !ok {
		return false
	}
	p.removePending(i, source)
	p.remaining--
	p.remainingBytes -= int64(p.size(i))
	return true
}

// markMissing adds an unassigned chunk. The chunk is either not in the store, or was received and
// could not be used.
func (p *chunkPicker) markMissing(i int) {
	p.remaining++
	p.remainingBytes += int64(p.size(i))
	p.markUnassigned(i)
}

// removePending removes chunk i from the pending requests of source.
func (p *chunkPicker) removePending(i, source int) {
	delete(p.sourceByChunk, i)
	pending := p.pendingBySource[source]
	at := slices.Index(pending.chunks, i)
	pending.chunks = slices.Delete(pending.chunks, at, at+1)
	size := p.size(i)
	pending.bytes -= size
	load := &pending.lanes[p.laneByChunk[i]]
	load.chunks--
	load.bytes -= size
}
