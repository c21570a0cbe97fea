package swarm

import (
	"slices"
	"testing"

	"pgregory.net/rapid"

	"llmos/transport/chunk"
)

// TestEachMissingChunkIsAssignedToOneSource simulates random source behavior. Every missing
// chunk must be either unassigned or assigned to exactly one source, and every chunk must
// eventually be accepted exactly once.
func TestEachMissingChunkIsAssignedToOneSource(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.IntRange(1, 200).Draw(t, "chunks")
		sizes := rapid.SliceOfN(rapid.IntRange(1, 1000), n, n).Draw(t, "sizes")
		have := rapid.SliceOfN(rapid.Bool(), n, n).Draw(t, "have")
		var missing []chunk.Range
		for i, there := range have {
			switch {
			case there:
			case i > 0 && !have[i-1]:
				missing[len(missing)-1].To++
			default:
				missing = append(missing, chunk.Range{From: i, To: i + 1})
			}
		}
		lanes := rapid.SliceOfN(rapid.Uint8Range(0, numLanes-1), n, n).Draw(t, "lanes")
		p := newChunkPicker(missing, lanes, func(i int) int { return sizes[i] })
		there := slices.Clone(have)
		check := func() {
			open := map[int]bool{}
			for lane, ranges := range p.unassigned {
				end := -1
				for _, r := range ranges {
					if r.From >= r.To || r.From <= end {
						t.Fatalf("lane %d has the unassigned ranges %v, want sorted and disjoint ranges", lane, ranges)
					}
					end = r.To
					for i := r.From; i < r.To; i++ {
						if int(lanes[i]) != lane {
							t.Fatalf("chunk %d is unassigned in lane %d, want lane %d", i, lane, lanes[i])
						}
						open[i] = true
					}
				}
			}
			left, pendingCount, bytes := 0, 0, int64(0)
			for i := range there {
				_, asked := p.sourceByChunk[i]
				if there[i] == (open[i] || asked) || open[i] && asked {
					t.Fatalf("chunk %d: received = %v, unassigned = %v, requested = %v, want exactly one", i, there[i], open[i], asked)
				}
				if !there[i] {
					left++
					bytes += int64(sizes[i])
				}
			}
			for id, pending := range p.pendingBySource {
				bytes := 0
				var loads [numLanes]laneLoad
				for _, i := range pending.chunks {
					if p.sourceByChunk[i] != id {
						t.Fatalf("sourceByChunk[%d] = %d, want source %d, which lists the chunk as pending", i, p.sourceByChunk[i], id)
					}
					bytes += sizes[i]
					loads[lanes[i]].chunks++
					loads[lanes[i]].bytes += sizes[i]
				}
				if pending.lanes != loads {
					t.Fatalf("source %d has the lane loads %v, want %v", id, pending.lanes, loads)
				}
				if pendingCount += len(pending.chunks); bytes != pending.bytes {
					t.Fatalf("source %d has chunks of %d bytes pending, but the picker counts %d, want equal values", id, bytes, pending.bytes)
				}
			}
			if left != p.remaining || bytes != p.remainingBytes || pendingCount != len(p.sourceByChunk) {
				t.Fatalf("%d chunks remain and the picker counts %d; %d are assigned and the sources list %d, want matching counts", left, p.remaining, len(p.sourceByChunk), pendingCount)
			}
		}
		asked := func() []int {
			var out []int
			for i := range p.sourceByChunk {
				out = append(out, i)
			}
			slices.Sort(out)
			return out
		}
		next := 0
		sources := func() []int {
			var out []int
			for id := range p.pendingBySource {
				out = append(out, id)
			}
			slices.Sort(out)
			return out
		}
		t.Repeat(map[string]func(*rapid.T){
			"": func(*rapid.T) { check() },
			"join": func(*rapid.T) {
				next++
				p.addSource(next)
			},
			"leave": func(t *rapid.T) {
				if ids := sources(); len(ids) > 0 {
					p.removeSource(rapid.SampledFrom(ids).Draw(t, "source"))
				}
			},
			"pick": func(t *rapid.T) {
				if ids := sources(); len(ids) > 0 {
					id := rapid.SampledFrom(ids).Draw(t, "source")
					p.setSourceRate(id, rapid.Float64Range(0, 1000).Draw(t, "rate"))
					want, from, taken := p.pickChunks(id, rapid.IntRange(1, 5000).Draw(t, "window"))
					if len(taken) > 0 && (from == id || !slices.Equal(want, taken)) {
						t.Fatalf("pickChunks(%d) took %v from source %d and requested %v, want exactly the chunks taken from another source", id, taken, from, want)
					}
				}
			},
			"come": func(t *rapid.T) {
				if list := asked(); len(list) > 0 {
					i := rapid.SampledFrom(list).Draw(t, "chunk")
					if !p.markReceived(i) || p.markReceived(i) {
						t.Fatalf("two markReceived(%d) calls returned the wrong results, want true and then false", i)
					}
					there[i] = true
				}
			},
			"lose": func(t *rapid.T) {
				if i := rapid.IntRange(0, n-1).Draw(t, "chunk"); there[i] && !have[i] {
					p.markMissing(i)
					there[i] = false
				}
			},
		})
		p.addSource(0)
		for guard := 0; p.remaining > 0; guard++ {
			for _, id := range sources()[1:] {
				p.removeSource(id)
			}
			p.pickChunks(0, 1)
			for _, i := range asked() {
				p.markReceived(i)
				there[i] = true
			}
			if guard > n {
				t.Fatalf("the picker never requested %d remaining chunks, want all chunks requested", p.remaining)
			}
		}
		check()
	})
}

// TestChunksAreReassignedToFasterSource checks that a much faster source takes over the end of a
// slow source's queue, but not the chunks that the slow source is about to send.
func TestChunksAreReassignedToFasterSource(t *testing.T) {
	p := newChunkPicker([]chunk.Range{{From: 0, To: 10}}, make([]uint8, 10), func(int) int { return 100 })
	p.addSource(1)
	p.addSource(2)
	if want, _, _ := p.pickChunks(1, 1000); len(want) != 10 {
		t.Fatalf("pickChunks() for the first source = %v, want all 10 chunks", want)
	}
	p.setSourceRate(1, 10)
	p.setSourceRate(2, 100)
	want, from, _ := p.pickChunks(2, 1000)
	if from != 1 || !slices.Equal(want, []int{9, 8, 7, 6, 5, 4, 3, 2, 1}) {
		t.Errorf("pickChunks() for the faster source took %v from source %d, want chunks 9 to 1 from source 1", want, from)
	}
	p.setSourceRate(2, 5)
	p.removeSource(2)
	if want, _, _ = p.pickChunks(1, 500); !slices.Equal(want, []int{1, 2, 3, 4}) {
		t.Errorf("pickChunks() after the second source left = %v, want [1 2 3 4]", want)
	}
}
