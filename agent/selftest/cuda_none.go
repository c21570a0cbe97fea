//go:build !cgo

package selftest

import "errors"

// cudaDriver is a stub. Without cgo, openCUDA always fails, so the methods below are never called.
type cudaDriver struct{}

// openCUDA always fails in a build without cgo.
func openCUDA(string) (*cudaGPU, error) {
	return nil, errors.New("this llmos binary was built without cgo, which CUDA support requires")
}

// FreeBytes returns the amount of free GPU memory.
func (g *cudaGPU) FreeBytes() (int64, error) { return 0, nil }

func (g *cudaGPU) allocate(int) devicePtr                              { return 0 }
func (g *cudaGPU) copyToDevice(devicePtr, []float32)                   {}
func copyFromDevice[T float32 | uint32](*cudaGPU, []T, devicePtr)      {}
func (g *cudaGPU) memset32(devicePtr, uint32, int)                     {}
func (g *cudaGPU) synchronize()                                        {}
func (g *cudaGPU) launchMultiply(devicePtr, devicePtr, devicePtr, int) {}
func (g *cudaGPU) launchCompare(devicePtr, devicePtr, uint32, int)     {}
