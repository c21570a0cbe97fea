package selftest

import (
	"math"
	"runtime"
	"testing"

	"llmos/proto/humanize"
)

func TestMatmulCheckDetectsEveryBitFlip(t *testing.T) {
	p, c := newMatmulProblem(8), make([]float32, 64)
	multiplyOnCPU(p, c)
	if row := p.findWrongRow(c); row != -1 {
		t.Fatalf("row %d of a right product is wrong", row)
	}
	for i, right := range c {
		for bit := range 32 {
			if c[i] = math.Float32frombits(math.Float32bits(right) ^ 1<<bit); c[i] != right && p.findWrongRow(c) != i/8 {
				t.Errorf("%v in place of %v passes", c[i], right)
			}
		}
		c[i] = right
	}
}

func TestCPUCheckDetectsWrongMatrixProducts(t *testing.T) {
	runtime.LockOSThread()
	if o := testCPUs(multiplyOnCPU); o.Summary != "matrix multiplication is correct on "+humanize.Plural(runtime.NumCPU(), "CPU") || o.Speed > o.ExpectedSpeed {
		t.Errorf("%+v", o)
	}
	if o := testCPUs(func(p *matmulProblem, c []float32) { multiplyOnCPU(p, c); c[3*p.n]++ }); o.Mismatch == "" || o.Summary != "" {
		t.Errorf("%+v", o)
	}
}

func TestMemoryCheckDetectsStuckBit(t *testing.T) {
	if o := testMemory(memoryChunkBytes, func([]uint64) {}); o.Summary != "32 MiB verified with two bit patterns" {
		t.Errorf("%+v", o)
	}
	// The first pattern has a 0 in that bit, so only the second pattern detects the fault.
	if o := testMemory(memoryChunkBytes, func(words []uint64) { words[0] &^= 4 }); o.Mismatch != "memory corruption: wrote 0xffffffffffffffff, but read back 0xfffffffffffffffb" {
		t.Errorf("%+v", o)
	}
	if o := testMemory(memoryChunkBytes-1, nil); o.SkipReason != "not enough free memory to test" {
		t.Errorf("%+v", o)
	}
}
