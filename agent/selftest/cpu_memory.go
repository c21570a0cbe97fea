package selftest

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"llmos/proto/util/humanize"
)

const (
	cpuMatrixSize      = 128 // rows and columns; small enough for the matrices to fit in a core's cache
	cpuRounds          = 16  // multiplications per CPU; the fastest is reported
	memoryChunkBytes   = 32 << 20
	memoryFillDuration = time.Second // allocation stops after this time
	freeMemoryDivisor  = 4           // the test uses at most 1/freeMemoryDivisor of the available memory
)

// testCPUs runs a verified matrix multiplication on each CPU in turn. In the result, Speed is the
// slowest CPU's speed and ExpectedSpeed is the median.
func testCPUs(multiply func(*matmulProblem, []float32)) CheckResult {
	var all unix.CPUSet
	if err := unix.SchedGetaffinity(0, &all); err != nil {
		return skippedResult("cannot list the CPUs: %v", err)
	}
	defer func() { _ = unix.SchedSetaffinity(0, &all) }()
	p, c := newMatmulProblem(cpuMatrixSize), make([]float32, cpuMatrixSize*cpuMatrixSize)
	var speeds []float64
	for cpu := range int(unsafe.Sizeof(all)) * 8 {
		var one unix.CPUSet
		if one.Set(cpu); !all.IsSet(cpu) || unix.SchedSetaffinity(0, &one) != nil {
			continue
		}
		fastest := time.Hour
		for range cpuRounds {
			start := threadCPUTime()
			multiply(p, c)
			fastest = min(fastest, threadCPUTime()-start)
			if row := p.findWrongRow(c); row >= 0 {
				return CheckResult{Mismatch: fmt.Sprintf("CPU %d computed an incorrect result in row %d of a matrix multiplication", cpu, row)}
			}
		}
		speeds = append(speeds, ratePerSecond(p.flopCount(), fastest))
	}
	if len(speeds) == 0 {
		return skippedResult("cannot pin the test to any CPU")
	}
	slices.Sort(speeds)
	return CheckResult{Summary: fmt.Sprintf("matrix multiplication is correct on %s", humanize.Plural(len(speeds), "CPU")), Speed: speeds[0], ExpectedSpeed: speeds[len(speeds)/2]}
}

// ratePerSecond returns amount divided by took. If the clock was too coarse to measure took, the
// result is 0, which disables the speed check.
func ratePerSecond(amount float64, took time.Duration) float64 {
	if took <= 0 {
		return 0
	}
	return amount / took.Seconds()
}

// testMemory writes a pattern to up to maxBytes of free memory and verifies the pattern, then does
// the same with the inverse pattern, so that every bit is tested as 0 and 1. beforeVerify lets
// tests inject errors.
func testMemory(maxBytes int64, beforeVerify func([]uint64)) CheckResult {
	var chunks [][]uint64
	maxBytes = min(maxBytes, availableMemoryBytes()/freeMemoryDivisor)
	for start := time.Now(); int64(len(chunks)+1)*memoryChunkBytes <= maxBytes && (len(chunks) == 0 || time.Since(start) < memoryFillDuration); {
		b, err := unix.Mmap(-1, 0, memoryChunkBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
		if err != nil {
			break
		}
		defer func() { _ = unix.Munmap(b) }()
		words := unsafe.Slice((*uint64)(unsafe.Pointer(&b[0])), memoryChunkBytes/8)
		fillPattern(words, len(chunks), 0)
		chunks = append(chunks, words)
	}
	if len(chunks) == 0 {
		return skippedResult("not enough free memory to test")
	}
	fastest := time.Hour
	for _, flip := range []uint64{0, ^uint64(0)} {
		for n, words := range chunks {
			beforeVerify(words)
			start := threadCPUTime()
			for i, got := range words {
				if want := memoryPattern(n, i) ^ flip; got != want {
					return CheckResult{Mismatch: fmt.Sprintf("memory corruption: wrote %#x, but read back %#x", want, got)}
				}
			}
			fillPattern(words, n, ^flip)
			fastest = min(fastest, threadCPUTime()-start)
		}
	}
	return CheckResult{Summary: fmt.Sprintf("%d MiB verified with two bit patterns", len(chunks)*memoryChunkBytes>>20), Speed: ratePerSecond(2*memoryChunkBytes, fastest)}
}

// memoryPattern returns a different value for every word, which exposes two addresses that map to
// the same memory cell.
func memoryPattern(chunk, word int) uint64 {
	return (uint64(chunk)<<32 | uint64(word)) * 0x9e3779b97f4a7c15
}

func fillPattern(words []uint64, chunk int, flip uint64) {
	for i := range words {
		words[i] = memoryPattern(chunk, i) ^ flip
	}
}

// availableMemoryBytes returns the memory available without swapping, or 0 if unknown.
func availableMemoryBytes() (bytes int64) {
	text, _ := os.ReadFile("/proc/meminfo")
	_, rest, _ := strings.Cut(string(text), "MemAvailable:")
	_, _ = fmt.Sscan(rest, &bytes)
	return bytes << 10
}
