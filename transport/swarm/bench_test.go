package swarm_test

import (
	"fmt"
	"syscall"
	"testing"
	"time"
)

// processCPUTime returns the CPU time that this process has used. CPU time is more reliable than
// wall time on a busy machine.
func processCPUTime(b *testing.B) time.Duration {
	b.Helper()
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// BenchmarkFetch transfers 64 MiB of weights over loopback between the stores of two nodes in this
// process.
func BenchmarkFetch(b *testing.B) {
	benchmarkFetch(b, map[string][]byte{"w.safetensors": safetensorsFile(randomWeights(64<<20, 1))})
}

// BenchmarkFetchShards is like BenchmarkFetch for a checkpoint with 8 files of 32 MiB.
func BenchmarkFetchShards(b *testing.B) {
	files := map[string][]byte{}
	for i := range uint64(8) {
		files[fmt.Sprintf("shard-%d.safetensors", i)] = safetensorsFile(randomWeights(32<<20, i))
	}
	benchmarkFetch(b, files)
}

// benchmarkFetch measures a fetch of the files, with and without encryption.
func benchmarkFetch(b *testing.B, files map[string][]byte) {
	for _, c := range []struct {
		name string
		key  []byte
	}{{"sealed", contentKey}, {"summed", nil}} {
		b.Run(c.name, func(b *testing.B) {
			r := newTestCluster(b)
			r.key = c.key
			source := r.startNode("source")
			m := source.addContent("weights", files)
			size := m.TotalSize()
			reader := r.startNode("reader")
			b.SetBytes(size)
			before := processCPUTime(b)
			for b.Loop() {
				if err := reader.fetchFrom(m.Digest(), source); err != nil {
					b.Fatal(err)
				}
				b.StopTimer()
				reader.store.RemoveIfUnpinned(m.Digest())
				b.StartTimer()
			}
			b.ReportMetric((processCPUTime(b)-before).Seconds()*float64(1<<30)/float64(size)/float64(b.N), "cpu-s/GiB")
		})
	}
}
