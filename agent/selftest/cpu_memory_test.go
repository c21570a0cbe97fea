package selftest

import (
	"math"
	"runtime"
	"testing"

	"llmos/proto/util/humanize"
)

func TestMatmulCheckDetectsEveryBitFlip(t *testing.T) {
	p, c := newMatmulProblem(8), make([]float32, 64)
	multiplyOnCPU(p, c)
	if row := p.findWrongRow(c); row != -1 {
		t.Fatalf("findWrongRow() = %d for a correct product, want -1", row)
	}
	for i, right := range c {
		for bit := range 32 {
			if c[i] = math.Float32frombits(math.Float32bits(right) ^ 1<<bit); c[i] != right && p.findWrongRow(c) != i/8 {
				t.Errorf("findWrongRow() missed the value %v in place of %v, want row %d", c[i], right, i/8)
			}
		}
		c[i] = right
	}
}

func TestCPUCheckDetectsWrongMatrixProducts(t *testing.T) {
	runtime.LockOSThread()
	if o := testCPUs(multiplyOnCPU); o.Summary != "matrix multiplication is correct on "+humanize.Plural(runtime.NumCPU(), "CPU") || o.Speed > o.ExpectedSpeed {
		t.Errorf("testCPUs() = %+v, want a summary that every CPU is correct, at no more than the expected speed", o)
	}
	if o := testCPUs(func(p *matmulProblem, c []float32) { multiplyOnCPU(p, c); c[3*p.n]++ }); o.Mismatch == "" || o.Summary != "" {
		t.Errorf("testCPUs() with a wrong product = %+v, want a mismatch and no summary", o)
	}
}

func TestMemoryCheckDetectsStuckBit(t *testing.T) {
	if o := testMemory(memoryChunkBytes, func([]uint64) {}); o.Summary != "32 MiB verified with two bit patterns" {
		t.Errorf("testMemory() = %+v, want the summary \"32 MiB verified with two bit patterns\"", o)
	}
	// The first pattern has a 0 in that bit, so only the second pattern detects the fault.
	if o := testMemory(memoryChunkBytes, func(words []uint64) { words[0] &^= 4 }); o.Mismatch != "memory corruption: wrote 0xffffffffffffffff, but read back 0xfffffffffffffffb" {
		t.Errorf("testMemory() with a stuck bit = %+v, want a memory corruption mismatch", o)
	}
	if o := testMemory(memoryChunkBytes-1, nil); o.SkipReason != "not enough free memory to test" {
		t.Errorf("testMemory() with too little memory = %+v, want the check skipped", o)
	}
}
