package swarm_test

import (
	"syscall"
	"testing"
	"time"
)

// processorTime returns the CPU time that this process has used. CPU time is more reliable than
// wall time on a busy machine.
func processorTime(b *testing.B) time.Duration {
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
	const size = 64 << 20
	for _, c := range []struct {
		name string
		key  []byte
	}{{"sealed", contentKey}, {"summed", nil}} {
		b.Run(c.name, func(b *testing.B) {
			r := newRig(b)
			r.key = c.key
			source := r.node("source")
			m := source.add("weights", map[string][]byte{"w.safetensors": safetensors(weights(size, 1))})
			reader := r.node("reader")
			b.SetBytes(size)
			before := processorTime(b)
			for b.Loop() {
				if err := reader.fetch(m.Digest(), source); err != nil {
					b.Fatal(err)
				}
				b.StopTimer()
				reader.store.RemoveIfUnpinned(m.Digest())
				b.StartTimer()
			}
			b.ReportMetric((processorTime(b)-before).Seconds()*float64(1<<30)/float64(size)/float64(b.N), "cpu-s/GiB")
		})
	}
}
