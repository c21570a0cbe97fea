//go:build cgo

package selftest

import (
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

func TestGPUCheckDetectsComputeAndMemoryFaults(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	for fault, want := range map[string]CheckResult{
		"none":    {Summary: "matrix multiplication is correct in 1 round, 128 MiB verified with two bit patterns"},
		"product": {Mismatch: "the GPU computed an incorrect result in row 7 of a matrix multiplication"},
		"bit":     {Mismatch: "GPU memory corruption: 1 words differ from the values that were written"},
		"ecc":     {Mismatch: "cuCtxSynchronize: CUDA error 214 (uncorrectable ECC error)"},
		"busy":    {SkipReason: "cuInit: CUDA error 46"},
		"stuck":   {Stuck: "the GPU test did not finish within 1ms; the test normally takes a few seconds"},
	} {
		library := filepath.Join(t.TempDir(), "libcuda.so")
		if out, err := exec.Command("gcc", "-O3", "-shared", "-fPIC", "-o", library, `-DFAULT="`+fault+`"`, "testdata/libcuda.c").CombinedOutput(); err != nil {
			t.Fatalf("compiling the stub CUDA library failed: %v\n%s", err, out)
		}
		timeout := time.Hour
		if want.Stuck != "" {
			timeout = time.Millisecond
		}
		got := testGPU(library, 0, timeout)
		if want.Speed = got.Speed; got != want || (got.Speed > 0) != (fault == "none") {
			t.Errorf("testGPU() with the fault %s = %+v, want %+v and a speed only without a fault", fault, got, want)
		}
	}
	if got := testGPU("/nowhere/libcuda.so.1", 0, time.Hour); got.SkipReason != "cannot load /nowhere/libcuda.so.1" {
		t.Errorf("testGPU() with a missing library = %+v, want the check skipped with \"cannot load\"", got)
	}
}
