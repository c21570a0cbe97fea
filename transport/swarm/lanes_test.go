package swarm

import (
	"slices"
	"testing"

	"pgregory.net/rapid"

	"llmos/transport/chunk"
)

// splitFiles returns the chunks of files with the given sizes.
func splitFiles(sizes []int) (chunks []chunk.Chunk) {
	for file, size := range sizes {
		for offset := 0; offset < size; offset += chunk.MaxSize {
			chunks = append(chunks, chunk.Chunk{File: file, Offset: int64(offset), Size: min(size-offset, chunk.MaxSize)})
		}
	}
	return chunks
}

// newLanePicker returns a picker that misses all chunks and has the single source 1.
func newLanePicker(chunks []chunk.Chunk) *chunkPicker {
	lanes := assignLanes(len(chunks), func(i int) chunk.Chunk { return chunks[i] })
	p := newChunkPicker([]chunk.Range{{To: len(chunks)}}, lanes, func(i int) int { return chunks[i].Size })
	p.addSource(1)
	return p
}

// requestChunksIfDue requests chunks from source 1, as requestLoop does.
func requestChunksIfDue(p *chunkPicker, window int) {
	if p.needsRequests(1, window) {
		p.pickChunks(1, window)
	}
}

// arrivalOrder simulates a fetch from a source that sends the chunks in request order.
func arrivalOrder(chunks []chunk.Chunk, window int) (newRequest []int) {
	p := newLanePicker(chunks)
	for p.remaining > 0 {
		requestChunksIfDue(p, window)
		i := p.pendingBySource[1].chunks[0]
		p.markReceived(i)
		newRequest = append(newRequest, i)
	}
	return newRequest
}

func TestPickerAlternatesBetweenLargeFiles(t *testing.T) {
	const large = 3 * chunk.MaxSize
	for _, c := range []struct {
		name   string
		sizes  []int
		window int
		want   []int
	}{
		{"one file", []int{large}, maxRequestWindowBytes, []int{0, 1, 2}},
		{"large files", []int{large, large, large}, maxRequestWindowBytes, []int{0, 3, 6, 1, 4, 7, 2, 5, 8}},
		{"small files", []int{10, 20, 30, 40}, maxRequestWindowBytes, []int{0, 1, 2, 3}},
		{"mixed files", []int{10, large, 10, large}, maxRequestWindowBytes, []int{0, 1, 4, 5, 2, 6, 3, 7}},
		{"throttled", []int{large, large}, 1, []int{0, 1, 2, 3, 4, 5}},
	} {
		if got := arrivalOrder(splitFiles(c.sizes), c.window); !slices.Equal(got, c.want) {
			t.Errorf("%s: arrivalOrder() = %v, want %v", c.name, got, c.want)
		}
	}
}

func TestPickerFillsBoundedNumberOfFilesSequentially(t *testing.T) {
	const fileSize = 20 * chunk.MaxSize
	chunks := splitFiles(slices.Repeat([]int{fileSize}, 3*numLanes))
	written := map[int]int64{} // bytes by incomplete file
	maxIncomplete := 0
	for _, i := range arrivalOrder(chunks, maxRequestWindowBytes) {
		k := chunks[i]
		if k.Offset != written[k.File] {
			t.Fatalf("arrivalOrder() continues file %d at offset %d, want %d", k.File, k.Offset, written[k.File])
		}
		written[k.File] += int64(k.Size)
		maxIncomplete = max(maxIncomplete, len(written))
		if written[k.File] == fileSize {
			delete(written, k.File)
		}
	}
	if maxIncomplete != numLanes {
		t.Errorf("arrivalOrder() fills up to %d files at a time, want %d", maxIncomplete, numLanes)
	}
}

// TestPickerFollowsRelayThatReceivesInIndexOrder simulates a relay that uses no lanes. However
// the window changes, the relay's next chunk must be pending, or the fetch would stall.
func TestPickerFollowsRelayThatReceivesInIndexOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		sizes := rapid.SliceOfN(rapid.IntRange(1, 20*chunk.MaxSize), 1, 20).Draw(t, "sizes")
		smallFiles := rapid.SampledFrom([]int{0, 3 * maxPendingPerSource}).Draw(t, "small files")
		chunks := splitFiles(append(sizes, slices.Repeat([]int{4096}, smallFiles)...))
		windows := rapid.SliceOfN(rapid.IntRange(1, maxRequestWindowBytes), 1, 5).Draw(t, "windows")
		p := newLanePicker(chunks)
		for i := range chunks {
			requestChunksIfDue(p, windows[i*len(windows)/len(chunks)])
			if n := len(p.pendingBySource[1].chunks); n > maxQueuedRequests {
				t.Fatalf("pickChunks() left %d chunks pending, want at most %d", n, maxQueuedRequests)
			}
			if !p.markReceived(i) {
				t.Fatalf("markReceived(%d) = false, want true because the chunk should be pending", i)
			}
		}
	})
}

// TestPickerFollowsRelayThatUsesLanes checks that a chain stays pipelined. The receiver must get
// each chunk before the chunk leaves the relay's frame cache.
func TestPickerFollowsRelayThatUsesLanes(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		chunks := splitFiles(rapid.SliceOfN(rapid.IntRange(1, 200*chunk.MaxSize), 1, 20).Draw(t, "sizes"))
		windows := rapid.IntRange(minRequestWindowBytes, maxRequestWindowBytes)
		relayWindow := windows.Draw(t, "relay window")
		window := windows.Draw(t, "window")
		p := newLanePicker(chunks)
		relayed := make([]bool, len(chunks))
		for n, i := range arrivalOrder(chunks, relayWindow) {
			relayed[i] = true
			for {
				requestChunksIfDue(p, window)
				pending := p.pendingBySource[1].chunks
				at := slices.IndexFunc(pending, func(i int) bool { return relayed[i] })
				if at < 0 {
					break
				}
				p.markReceived(pending[at])
			}
			const maxLag = defaultFrameCacheBytes / chunk.MaxSize
			if lag := n + 1 - (len(chunks) - p.remaining); lag > maxLag {
				t.Fatalf("pickChunks() left the receiver %d chunks behind the relay, want at most %d", lag, maxLag)
			}
		}
	})
}
