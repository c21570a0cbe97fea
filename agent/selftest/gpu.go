package selftest

import (
	"errors"
	"fmt"
	"runtime"
	"time"

	"llmos/proto/util/humanize"
)

const (
	gpuMatrixSize   = 1024
	gpuTestDuration = 2 * time.Second  // time spent repeating the multiplication; the fastest round is reported
	gpuTestTimeout  = 30 * time.Second // for the whole test, starting when the GPU has been opened
	maxGPUChunks    = 1024             // maximum number of memory chunks to test
)

// testGPU runs verified matrix multiplications on the first GPU and tests up to half of its free
// memory. A driver error skips the test, unless the error indicates faulty hardware. If the GPU
// hangs, one OS thread stays blocked until the process exits.
func testGPU(library string, duration, timeout time.Duration) CheckResult {
	opened, done := make(chan struct{}), make(chan CheckResult, 1)
	go func() {
		runtime.LockOSThread()
		g, err := openCUDA(library)
		close(opened)
		var o CheckResult
		if err == nil {
			o, err = testGPUMatmul(g, duration)
		}
		if err == nil && o.Mismatch == "" {
			err = testGPUMemory(g, duration, &o)
		}
		if code := cudaError(0); errors.As(err, &code) && code.isHardwareFault() {
			o = CheckResult{Mismatch: err.Error()}
		} else if err != nil {
			o = skippedResult("%v", err)
		}
		done <- o
	}()
	<-opened // opening can take minutes after boot; the agent's own timeout ends this process first
	select {
	case o := <-done:
		return o
	case <-time.After(timeout):
		return CheckResult{Stuck: fmt.Sprintf("the GPU test did not finish within %v; the test normally takes a few seconds", timeout)}
	}
}

func testGPUMatmul(g *cudaGPU, duration time.Duration) (CheckResult, error) {
	p, c := newMatmulProblem(gpuMatrixSize), make([]float32, gpuMatrixSize*gpuMatrixSize)
	m, err := g.uploadMatrices(p.a, p.b, p.n)
	if err != nil {
		return CheckResult{}, err
	}
	fastest, rounds := time.Hour, 0
	for start := time.Now(); rounds == 0 || time.Since(start) < duration; rounds++ {
		took, err := m.Multiply(c)
		if err != nil {
			return CheckResult{}, err
		}
		if row := p.findWrongRow(c); row >= 0 {
			return CheckResult{Mismatch: fmt.Sprintf("the GPU computed an incorrect result in row %d of a matrix multiplication", row)}, nil
		}
		fastest = min(fastest, took)
	}
	return CheckResult{Summary: "matrix multiplication is correct in " + humanize.Plural(rounds, "round"), Speed: ratePerSecond(p.flopCount(), fastest)}, nil
}

// testGPUMemory tests GPU memory for about duration and adds the result to o.
func testGPUMemory(g *cudaGPU, duration time.Duration, o *CheckResult) error {
	free, err := g.FreeBytes()
	if err != nil {
		return err
	}
	chunks := 0
	for start := time.Now(); chunks < min(maxGPUChunks, int(free/2/gpuChunkBytes)) && (chunks == 0 || time.Since(start) < duration); chunks++ {
		differ, err := g.testMemoryChunk(0x55555555, 0xaaaaaaaa)
		if err != nil {
			return err
		}
		if differ > 0 {
			*o = CheckResult{Mismatch: fmt.Sprintf("GPU memory corruption: %d words differ from the values that were written", differ)}
			return nil
		}
	}
	o.Summary += fmt.Sprintf(", %d MiB verified with two bit patterns", chunks*gpuChunkBytes>>20)
	return nil
}
