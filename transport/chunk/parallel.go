package chunk

import (
	"context"
	"os"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// This file parallelizes per-chunk work over the CPU cores that the host's tasks leave idle.

// bufferPool holds buffers of one chunk each.
var bufferPool = sync.Pool{New: func() any { return new([MaxSize]byte) }}

const (
	// coresPerUnit is the number of cores for which the arguments of ScaleWorkers are chosen.
	coresPerUnit = 16
	// maxScale bounds the buffers of the workers.
	maxScale = 8
	// minParallelFileBytes is the size from which files are processed concurrently. Linux serializes the
	// writes to one file, so workers on the chunks of a single file would wait for each other.
	minParallelFileBytes = 8 << 20
	loadRefreshInterval  = time.Second
)

// ScaleWorkers returns n on a host with fewer than 32 cores, and up to 8 times n on larger hosts.
func ScaleWorkers(n int) int {
	return n * min(max(runtime.GOMAXPROCS(0)/coresPerUnit, 1), maxScale)
}

// extraWorkers counts the goroutines that all calls of ForEachParallel have started. Concurrent and
// nested calls therefore share the idle cores.
var extraWorkers struct {
	sync.Mutex
	running, limit int
	refreshedAt    time.Time
}

func tryAddWorker() bool {
	w := &extraWorkers
	w.Lock()
	defer w.Unlock()
	if time.Since(w.refreshedAt) > loadRefreshInterval {
		otherLoad := max(loadAverage()-w.running, 0)
		w.limit = usableCores(runtime.GOMAXPROCS(0), runtime.NumCPU()-otherLoad) - 1
		w.refreshedAt = time.Now()
	}
	if w.running >= w.limit {
		return false
	}
	w.running++
	return true
}

func removeWorker() {
	extraWorkers.Lock()
	defer extraWorkers.Unlock()
	extraWorkers.running--
}

// usableCores returns how many of the process's cores to use if the host has the given idle cores. A busy
// host still yields a sixteenth, or two cores, because its tasks wait for their inputs and saves.
func usableCores(own, idle int) int {
	return min(own, max(idle, own/coresPerUnit, 2))
}

// loadAverage returns the rounded one-minute load average, or 0 on a system without /proc.
func loadAverage() int {
	data, _ := os.ReadFile("/proc/loadavg")
	first, _, _ := strings.Cut(string(data), " ")
	load, _ := strconv.ParseFloat(first, 64)
	return int(load + 0.5)
}

// ForEachParallel calls fn for each i in [0, n), on as many goroutines as there are usable cores,
// and returns the first error. buf has space for one chunk and is valid until fn returns.
func ForEachParallel(ctx context.Context, n int, fn func(i int, buf []byte) error) error {
	var (
		next   atomic.Int64
		failed atomic.Pointer[error]
		work   sync.WaitGroup
		worker func()
	)
	worker = func() {
		buf := bufferPool.Get().(*[MaxSize]byte)
		defer bufferPool.Put(buf)
		for failed.Load() == nil {
			i := int(next.Add(1)) - 1
			if i >= n {
				return
			}
			if i+1 < n && tryAddWorker() {
				work.Go(func() {
					defer removeWorker()
					worker()
				})
			}
			err := ctx.Err()
			if err == nil {
				err = fn(i, buf[:])
			}
			if err != nil {
				failed.CompareAndSwap(nil, new(err))
			}
		}
	}
	worker()
	work.Wait()
	if err := failed.Load(); err != nil {
		return *err
	}
	return nil
}

// forEachFile calls fn for each file of m. It processes the files that satisfy isConcurrent last, and
// several at a time.
func (m *Manifest) forEachFile(ctx context.Context, isConcurrent func(file int) bool, fn func(file int) error) error {
	var concurrent []int
	for i, e := range m.Entries {
		if e.Dir {
			continue
		}
		if isConcurrent(i) {
			concurrent = append(concurrent, i)
			continue
		}
		if err := fn(i); err != nil {
			return err
		}
	}
	if len(concurrent) == 0 {
		return nil
	}
	return ForEachParallel(ctx, len(concurrent), func(i int, _ []byte) error { return fn(concurrent[i]) })
}

func (m *Manifest) isLargeFile(file int) bool { return m.Entries[file].Size >= minParallelFileBytes }
