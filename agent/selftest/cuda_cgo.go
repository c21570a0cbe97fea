//go:build cgo

package selftest

/*
#cgo LDFLAGS: -ldl
#include <dlfcn.h>
#include <stdlib.h>

typedef unsigned long long address;

static int call_init(void *f) { return ((int (*)(unsigned))f)(0); }
static int call_device(void *f, int *device) { return ((int (*)(int *, int))f)(device, 0); }
static int call_context(void *f, int device) { void *context; return ((int (*)(void **, unsigned, int))f)(&context, 0, device); }
static int call_load(void *f, void **module, const char *text) { return ((int (*)(void **, const void *))f)(module, text); }
static int call_kernel(void *f, void **kernel, void *module, const char *name) { return ((int (*)(void **, void *, const char *))f)(kernel, module, name); }
static int call_free(void *f, size_t *bytes) { size_t all; return ((int (*)(size_t *, size_t *))f)(bytes, &all); }
static int call_allocate(void *f, address *at, size_t bytes) { return ((int (*)(address *, size_t))f)(at, bytes); }
static int call_put(void *f, address to, const void *from, size_t bytes) { return ((int (*)(address, const void *, size_t))f)(to, from, bytes); }
static int call_get(void *f, void *to, address from, size_t bytes) { return ((int (*)(void *, address, size_t))f)(to, from, bytes); }
static int call_set(void *f, address at, unsigned word, size_t words) { return ((int (*)(address, unsigned, size_t))f)(at, word, words); }
static int call_wait(void *f) { return ((int (*)(void))f)(); }

static int launch(void *f, void *kernel, unsigned blocks, unsigned threads, void **arguments) {
	return ((int (*)(void *, unsigned, unsigned, unsigned, unsigned, unsigned, unsigned, unsigned, void *, void **, void **))f)(
		kernel, blocks, 1, 1, threads, 1, 1, 0, NULL, arguments, NULL);
}
static int call_product(void *f, void *kernel, unsigned blocks, unsigned threads, address a, address b, address c, unsigned n) {
	void *arguments[] = {&a, &b, &c, &n};
	return launch(f, kernel, blocks, threads, arguments);
}
static int call_differ(void *f, void *kernel, unsigned blocks, unsigned threads, address words, address count, unsigned want) {
	void *arguments[] = {&words, &count, &want};
	return launch(f, kernel, blocks, threads, arguments);
}
*/
import "C"

import (
	"fmt"
	"unsafe"
)

// cudaDriver holds the handles of the driver library and the compiled kernels.
type cudaDriver struct{ library, product, differ unsafe.Pointer }

// openCUDA loads the driver library, creates a context on the first GPU and compiles the kernels.
func openCUDA(library string) (*cudaGPU, error) {
	g := &cudaGPU{}
	if g.library = C.dlopen(C.CString(library), C.RTLD_LAZY); g.library == nil {
		return nil, fmt.Errorf("cannot load %s", library)
	}
	var device C.int
	var module, product, differ unsafe.Pointer
	g.call("cuInit", func(f unsafe.Pointer) C.int { return C.call_init(f) })
	g.call("cuDeviceGet", func(f unsafe.Pointer) C.int { return C.call_device(f, &device) })
	g.call("cuCtxCreate_v2", func(f unsafe.Pointer) C.int { return C.call_context(f, device) })
	g.call("cuModuleLoadData", func(f unsafe.Pointer) C.int { return C.call_load(f, &module, C.CString(kernelsPTX)) })
	g.call("cuModuleGetFunction", func(f unsafe.Pointer) C.int { return C.call_kernel(f, &product, module, C.CString("product")) })
	g.call("cuModuleGetFunction", func(f unsafe.Pointer) C.int { return C.call_kernel(f, &differ, module, C.CString("differ")) })
	g.product, g.differ = product, differ
	return g, g.err
}

// call looks up the driver function name and passes the function pointer to with. After an earlier
// error, call does nothing.
func (g *cudaGPU) call(name string, with func(f unsafe.Pointer) C.int) {
	if g.err != nil {
		return
	}
	symbol := C.CString(name)
	defer C.free(unsafe.Pointer(symbol))
	if f := C.dlsym(g.library, symbol); f == nil {
		g.err = fmt.Errorf("the CUDA driver does not provide the function %s", name)
	} else if result := with(f); result != 0 {
		g.err = fmt.Errorf("%s: %w", name, cudaError(result))
	}
}

// FreeBytes returns the amount of free GPU memory.
func (g *cudaGPU) FreeBytes() (int64, error) {
	var bytes C.size_t
	g.call("cuMemGetInfo_v2", func(f unsafe.Pointer) C.int { return C.call_free(f, &bytes) })
	return int64(bytes), g.err
}

func (g *cudaGPU) allocate(bytes int) devicePtr {
	var at C.address
	g.call("cuMemAlloc_v2", func(f unsafe.Pointer) C.int { return C.call_allocate(f, &at, C.size_t(bytes)) })
	return devicePtr(at)
}

func (g *cudaGPU) copyToDevice(to devicePtr, from []float32) {
	g.call("cuMemcpyHtoD_v2", func(f unsafe.Pointer) C.int {
		return C.call_put(f, C.address(to), unsafe.Pointer(&from[0]), C.size_t(4*len(from)))
	})
}

func copyFromDevice[T float32 | uint32](g *cudaGPU, to []T, from devicePtr) {
	g.call("cuMemcpyDtoH_v2", func(f unsafe.Pointer) C.int {
		return C.call_get(f, unsafe.Pointer(&to[0]), C.address(from), C.size_t(4*len(to)))
	})
}

func (g *cudaGPU) memset32(at devicePtr, word uint32, words int) {
	g.call("cuMemsetD32_v2", func(f unsafe.Pointer) C.int { return C.call_set(f, C.address(at), C.uint(word), C.size_t(words)) })
}

func (g *cudaGPU) synchronize() {
	g.call("cuCtxSynchronize", func(f unsafe.Pointer) C.int { return C.call_wait(f) })
}

func (g *cudaGPU) launchMultiply(a, b, c devicePtr, n int) {
	g.call("cuLaunchKernel", func(f unsafe.Pointer) C.int {
		return C.call_product(f, g.product, C.uint(n*n/blockThreads), blockThreads, C.address(a), C.address(b), C.address(c), C.uint(n))
	})
}

func (g *cudaGPU) launchCompare(at, count devicePtr, want uint32, words int) {
	g.call("cuLaunchKernel", func(f unsafe.Pointer) C.int {
		return C.call_differ(f, g.differ, C.uint(words/blockThreads), blockThreads, C.address(at), C.address(count), C.uint(want))
	})
}
