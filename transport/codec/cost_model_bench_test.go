//go:build linux

package codec

import (
	"fmt"
	"runtime"
	"testing"
	"time"
)

// simulatedTransfer simulates a transfer and computes when the last chunk arrives, based on each
// chunk's measured cost. Its three stages are the sender, the link and the receiver, and each stage
// processes the chunks in order.
type simulatedTransfer struct {
	link                 LinkStats
	sent, across, opened float64
}

func (p *simulatedTransfer) addChunk(encode, decode time.Duration, bytes int) {
	cores, transfer := float64(p.link.IdleCores), float64(bytes)/p.link.wireRate()
	if p.link.SharedCores {
		p.opened += (encode.Seconds() + transfer + decode.Seconds()) / cores
		return
	}
	p.sent += (encode.Seconds() + transfer/2) / cores
	p.across = max(p.across, p.sent)
	if p.link.Goodput > 0 {
		p.across += float64(bytes) / p.link.Goodput
	}
	p.opened = max(p.opened, p.across) + (transfer/2+decode.Seconds())/cores
}

var benchLinks = []struct {
	name string
	link LinkStats
}{
	{"100 Mbit/s", LinkStats{Goodput: 0.0118e9, IdleCores: 1}},
	{"1 Gbit/s", LinkStats{Goodput: 0.118e9, IdleCores: 1}},
	{"10 Gbit/s", LinkStats{Goodput: 1.18e9, IdleCores: 1}},
	{"25 Gbit/s", LinkStats{Goodput: 2.95e9, IdleCores: 1}},
	{"25 Gbit/s, sealed, 4 cores", LinkStats{Goodput: 2.95e9, IdleCores: 4, Encrypted: true}},
	{"100 Gbit/s, 4 cores", LinkStats{Goodput: 11.8e9, IdleCores: 4}},
	{"one host", LinkStats{IdleCores: 1, SharedCores: true}},
	{"one host, sealed", LinkStats{IdleCores: 1, SharedCores: true, Encrypted: true}},
}

// chunkCost is the CPU time to encode and decode one chunk with one codec, and the chunk's encoded
// length.
type chunkCost struct {
	used           Codec
	encode, decode time.Duration
	bytes          int
}

// measureChunkCost returns the cost of a chunk. It takes the best of several rounds to reduce noise
// from other work on the machine.
func measureChunkCost(b *testing.B, c Codec, t DType, chunk []byte) chunkCost {
	var (
		enc Encoder
		dec Decoder
		out []byte
		err error
	)
	got := make([]byte, len(chunk))
	best := chunkCost{encode: time.Hour, decode: time.Hour}
	for range 7 {
		start := threadCPUTime()
		if out, best.used, err = enc.Encode(out[:0], c, t, chunk); err != nil {
			b.Fatal(err)
		}
		encoded := threadCPUTime()
		if err = dec.Decode(got, best.used, t, out); err != nil {
			b.Fatal(err)
		}
		best.encode, best.decode = min(best.encode, encoded-start), min(best.decode, threadCPUTime()-encoded)
	}
	best.bytes = len(out)
	if c == Plain { // Sending a plain chunk requires no copy.
		best.encode, best.decode = 0, 0
	}
	return best
}

// simulateTransfer simulates sending the chunks repeatedly with codec c, or with the codec that a
// Selector picks if c is negative. It returns the throughput and the codec.
func simulateTransfer(
	b *testing.B, link LinkStats, t DType, c int, chunks [][]byte, costs *[numCodecs][]chunkCost,
) (bytesPerSecond float64, _ Codec) {
	const rounds = 64
	p, chooser, chosen := simulatedTransfer{link: link}, NewSelector(), Codec(max(c, 0))
	total := 0
	for i := range rounds * len(chunks) {
		chunk, choosing := chunks[i%len(chunks)], time.Duration(0)
		if c < 0 {
			start := threadCPUTime()
			var err error
			if chosen, err = chooser.Select(link, t, nil, chunk); err != nil {
				b.Fatal(err)
			}
			choosing = min(threadCPUTime()-start, 2*time.Millisecond) // A measurement above 2 ms is scheduling noise.
		}
		cost := costs[chosen][i%len(chunks)]
		p.addChunk(choosing+cost.encode, cost.decode, cost.bytes)
		chooser.ObserveEncode(cost.used, t, len(chunk), cost.bytes, cost.encode)
		total += len(chunk)
	}
	return float64(total) / p.opened, chosen
}

// BenchmarkChooser measures how much throughput the Selector loses compared with the best fixed
// codec. The link speeds are simulated and the codecs are real. With -v, it prints the rate of
// each codec on each link.
func BenchmarkChooser(b *testing.B) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	for t := range DType(numDTypes) {
		chunks := make([][]byte, 8)
		var costs [numCodecs][]chunkCost
		for i := range chunks {
			chunks[i] = syntheticWeights(t, MaxChunkBytes, uint64(i))
			for c := range Delta {
				costs[c] = append(costs[c], measureChunkCost(b, c, t, chunks[i]))
			}
		}
		for _, l := range benchLinks {
			b.Run(fmt.Sprintf("%v/%s", t, l.name), func(b *testing.B) {
				worst := -1.0
				for b.Loop() {
					sampler := NewSelector()
					if _, err := sampler.Select(l.link, t, nil, chunks[0]); err != nil {
						b.Fatal(err)
					}
					best := 0.0
					for c := range int(Delta) {
						rate, _ := simulateTransfer(b, l.link, t, c, chunks, &costs)
						best = max(best, rate)
						b.Logf("%v: predicted %s, measured %s", Codec(c), formatRate(sampler.states[t].expected[c].Rate), formatRate(rate))
					}
					rate, chosen := simulateTransfer(b, l.link, t, -1, chunks, &costs)
					worst = max(worst, 1-rate/best)
					b.Logf("chosen %v: measured %s", chosen, formatRate(rate))
				}
				b.ReportMetric(100*worst, "%lost")
				b.ReportMetric(0, "ns/op")
			})
		}
	}
}
