//go:build cgo && linux

package nvidia

import (
	"context"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"llmos/agent/device"
	pb "llmos/proto/llmos/v1"
)

// installLibrary compiles testdata/nvml.c into dir. It replaces an existing library as a package
// upgrade does, so a running child keeps the old file open.
func installLibrary(t *testing.T, dir string, options ...string) {
	t.Helper()
	compiler, err := exec.LookPath("gcc")
	if err != nil {
		t.Skip("the test needs gcc to build the NVML library")
	}
	library := filepath.Join(dir, "libnvidia-ml.so.1")
	next := library + ".new"
	if out, err := exec.Command(compiler, append(options, "-shared", "-fPIC", "-o", next, "testdata/nvml.c")...).CombinedOutput(); err != nil {
		t.Fatalf("compiling the stub NVML library failed: %v: %s", err, out)
	}
	if err := os.Rename(next, library); err != nil {
		t.Fatal(err)
	}
}

// TestNVMLHelperDetectsDriverLibraryUpdate makes a real NVML child process load a stub of an
// older driver's library, and then replaces that library as a driver update would.
func TestNVMLHelperDetectsDriverLibraryUpdate(t *testing.T) {
	dir := t.TempDir()
	installLibrary(t, dir)
	n := newNVMLProber([]string{os.Args[0]}, []string{childModeVar + "=nvml", "LD_LIBRARY_PATH=" + dir}, slog.New(slog.DiscardHandler))
	defer n.stopChild()
	w := device.NewPoller("n-1", []device.Prober{n}, slog.New(slog.DiscardHandler))
	pollAndFormat := func() string {
		var out []string
		for _, d := range w.Poll(context.Background()).Devices {
			reason, _, _ := strings.Cut(d.Reason, ",")
			out = append(out, d.Id+" "+d.Model+" "+strings.TrimPrefix(d.Health.String(), "DEVICE_HEALTH_")+" "+reason)
		}
		return strings.Join(out, "\n")
	}
	const remark = "persistence mode is off"
	if got, want := pollAndFormat(), "GPU-stub-0 A100-40GB OK "+remark+"\nGPU-stub-1 V100-32GB OK "+remark; got != want {
		t.Fatalf("the stub library's devices are\n%s\nwant\n%s", got, want)
	}
	n.inPIDNamespace = func() bool { return false }
	if use, err := n.Usage(context.Background()); err != nil || use.Metrics["GPU-stub-1"].Celsius != 41 || use.Metrics["GPU-stub-1"].UsedBytes != device.Unknown {
		t.Errorf("Usage() = %+v, %v; want GPU-stub-1 at 41 degrees with unknown memory use", use, err)
	}
	installLibrary(t, dir, "-DUPDATED")
	for _, d := range w.Poll(context.Background()).Devices {
		if d.Health != pb.DeviceHealth_DEVICE_HEALTH_STALE || d.Reason != reasonVersionMismatch {
			t.Errorf("the GPU after a library update is %v, want it stale with the reason %q", d, reasonVersionMismatch)
		}
	}
}
