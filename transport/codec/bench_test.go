//go:build linux

package codec

import (
	"fmt"
	"runtime"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// threadCPUTime returns the current thread's CPU time, which, unlike wall time, excludes other work
// on the machine.
func threadCPUTime() time.Duration {
	var t unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &t); err != nil {
		panic(err)
	}
	return time.Duration(t.Nano())
}

// benchmarkPerCore benchmarks op and reports its throughput in bytes per second of one core's CPU
// time.
func benchmarkPerCore(b *testing.B, bytes int, op func()) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	op()
	start := threadCPUTime()
	for b.Loop() {
		op()
	}
	b.ReportMetric(float64(bytes)*float64(b.N)/float64((threadCPUTime()-start).Nanoseconds()), "GB/s-core")
	b.ReportMetric(0, "ns/op")
}

// BenchmarkCodecs measures every codec on synthetic weights. The metric "size" is the ratio of
// encoded size to original size.
func BenchmarkCodecs(b *testing.B) {
	for t := range DType(numDTypes) {
		for c := range Codec(numCodecs) {
			var (
				enc Encoder
				dec Decoder
			)
			chunk := syntheticWeights(t, MaxChunkBytes, 7)
			base := perturbedCopy(chunk, t)
			out, used, err := encodeWithOptionalBase(&enc, nil, c, t, base, chunk)
			if err != nil {
				b.Fatal(err)
			}
			b.Run(fmt.Sprintf("%v/%v/encode", t, c), func(b *testing.B) {
				benchmarkPerCore(b, len(chunk), func() { out, _, _ = encodeWithOptionalBase(&enc, out[:0], c, t, base, chunk) })
				b.ReportMetric(float64(len(out))/float64(len(chunk)), "size")
			})
			b.Run(fmt.Sprintf("%v/%v/decode", t, c), func(b *testing.B) {
				benchmarkPerCore(b, len(chunk), func() {
					if err := decodeWithOptionalBase(&dec, chunk, used, t, base, out); err != nil {
						b.Fatal(err)
					}
				})
			})
		}
	}
}

// BenchmarkKernels measures each step of the Pack codec on one byte plane that fits in the CPU
// cache.
func BenchmarkKernels(b *testing.B) {
	const n = 128 << 10
	src := syntheticWeights(BF16, 2*n, 7)
	hi, lo, ranks, rest := make([]byte, n), make([]byte, n), make([]byte, n+bufferSlack), make([]byte, n+bufferSlack)
	splitPlanes16(hi, lo, src)
	var s planeSample
	s.collect(hi)
	p := s.planForLowBits(0)
	field := make([]byte, n)
	run := func(name string, op func()) {
		b.Run(name, func(b *testing.B) { benchmarkPerCore(b, n, op) })
	}
	run("memcpy", func() { copy(lo, hi) })
	run("split16", func() { splitPlanes16(hi, lo, src) })
	run("join16", func() { joinPlanes16(src, hi, lo) })
	run("sample", func() { s.collect(hi) })
	run("plan", func() { p = s.planForLowBits(0) })
	run("remap", func() { symbolsToRanks(ranks[:n], hi, 0, p.base, &p.table) })
	run("unmap", func() { ranksToSymbols(lo, 0, p.base, &p.table) })
	run("pack2", func() { packBits2(field, ranks[:n], 3, 0) })
	run("unpack2", func() { unpackBits2(lo, field, 0, 0) })
	run("pack1", func() { packBits1(field, ranks[:n], 3, 0) })
	run("unpack1", func() { unpackBits1(lo, field, 0, 0) })
	run("compact", func() { compactOverflow(rest, ranks[:n], 3) })
	run("expand", func() { unpackBits2(lo, field, 0, 0); expandOverflow(lo, rest, 3) })
}
