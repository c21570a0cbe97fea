package selftest

import (
	_ "embed" // the kernels
	"fmt"
	"time"
)

// This file runs matrix multiplications and memory tests on an NVIDIA GPU. Only the driver library
// is used, so the CUDA toolkit is not needed. GPU resources are never freed, because the code runs
// in a short-lived process. All calls must come from the OS thread that opened the GPU.

// cudaLibrary is the name of the CUDA driver library, as passed to dlopen.
const cudaLibrary = "libcuda.so.1"

// gpuChunkBytes is the amount of GPU memory that one call to testMemoryChunk allocates.
const gpuChunkBytes = 128 << 20

const blockThreads = 256

//go:embed kernels.ptx
var kernelsPTX string

// cudaError is a CUresult error code.
type cudaError int

// hardwareErrors describes the CUDA errors that only faulty hardware can cause.
var hardwareErrors = map[cudaError]string{214: "uncorrectable ECC error", 220: "uncorrectable NVLink error"}

func (e cudaError) Error() string {
	if e.isHardwareFault() {
		return fmt.Sprintf("CUDA error %d (%s)", int(e), hardwareErrors[e])
	}
	return fmt.Sprintf("CUDA error %d", int(e))
}

// isHardwareFault reports whether the error indicates faulty hardware.
func (e cudaError) isHardwareFault() bool { return hardwareErrors[e] != "" }

// devicePtr is an address in GPU memory.
type devicePtr uint64

// cudaGPU is the first GPU that is visible to the process. Errors are sticky: after the first
// error, all methods do nothing and return that error.
type cudaGPU struct {
	cudaDriver
	err error
}

// gpuMatrices holds two input matrices and their product in GPU memory.
type gpuMatrices struct {
	g       *cudaGPU
	a, b, c devicePtr
	n       int
}

// uploadMatrices copies two n×n matrices to the GPU. n must be a multiple of 16.
func (g *cudaGPU) uploadMatrices(a, b []float32, n int) (*gpuMatrices, error) {
	m := &gpuMatrices{g: g, a: g.allocate(4 * n * n), b: g.allocate(4 * n * n), c: g.allocate(4 * n * n), n: n}
	g.copyToDevice(m.a, a)
	g.copyToDevice(m.b, b)
	return m, g.err
}

// Multiply computes the product on the GPU, copies the product to c and returns the kernel's run
// time.
func (m *gpuMatrices) Multiply(c []float32) (time.Duration, error) {
	g := m.g
	g.memset32(m.c, 0, len(c)) // so that the previous result cannot pass for this one
	g.synchronize()
	start := time.Now()
	g.launchMultiply(m.a, m.b, m.c, m.n)
	g.synchronize()
	took := time.Since(start)
	copyFromDevice(g, c, m.c)
	return took, g.err
}

// testMemoryChunk allocates gpuChunkBytes of GPU memory, fills the memory with each of words in
// turn, and returns the number of words that read back differently.
func (g *cudaGPU) testMemoryChunk(words ...uint32) (differ uint32, err error) {
	chunk, count := g.allocate(gpuChunkBytes), g.allocate(4)
	g.memset32(count, 0, 1)
	for _, word := range words {
		g.memset32(chunk, word, gpuChunkBytes/4)
		g.launchCompare(chunk, count, word, gpuChunkBytes/4)
	}
	g.synchronize()
	counted := make([]uint32, 1)
	copyFromDevice(g, counted, count)
	return counted[0], g.err
}
