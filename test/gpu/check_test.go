// Package gpu contains check.sh, which tests llmos on a host with real GPUs. The Go tests check the
// script itself on hosts without a GPU, using simulated devices and fakes for nvidia-smi and the
// driver library.
package gpu

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"llmos/test/rig"
)

const (
	first  = "GPU-11111111-1111-1111-1111-111111111111"
	second = "GPU-22222222-2222-2222-2222-222222222222"

	patience = 8 * time.Minute
)

// pretend returns the environment of a host with two simulated GPUs, whose memory usage follows
// what the jobs allocate.
func pretend(t *testing.T, seen string) []string {
	t.Helper()
	dir, err := os.MkdirTemp("/tmp", "gpucheck") // Jobs of any user must be able to write to this directory.
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	library, script := filepath.Join(dir, "libcuda.so"), filepath.Join(dir, "devices.yaml")
	out, err := exec.Command("gcc", "-shared", "-fPIC", "-o", library, "-DFOLDER=\""+dir+"\"", "-DFIRST=\""+first+"\"", "testdata/libcuda.c").CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	text := "devices:\n"
	uses := "uses:\n"
	var files []string
	for i, id := range []string{first, second} {
		text += fmt.Sprintf("  - {model: H100-80GB, id: %s, bus_id: '0000:0%d:00.0'}\n", id, i+1)
		for _, bytes := range []int64{1_000_000_000, 1_100_000_000, 4_000_000_000, 6_000_000_000} {
			file := filepath.Join(dir, fmt.Sprintf("%s-%d", id, bytes))
			files = append(files, file)
			uses += fmt.Sprintf("  - {device: %s, pid_file: %s, memory_mb: %d}\n", id, file, bytes>>20)
		}
	}
	if err := os.WriteFile(script, []byte(text+uses), 0o644); err != nil {
		t.Fatal(err)
	}
	free(t, files)
	here, err := filepath.Abs("testdata")
	if err != nil {
		t.Fatal(err)
	}
	return append(os.Environ(), "PATH="+here+":"+os.Getenv("PATH"), "GPUS="+seen, "LLMOS_DEVICES_SPEC="+script,
		"LLMOS_CHECK_LIBCUDA="+library, "LLMOS_CHECK_INSTALL=no")
}

// free simulates the driver by releasing the GPU memory of each process that exits.
func free(t *testing.T, files []string) {
	tick, done := time.NewTicker(50*time.Millisecond), make(chan struct{})
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for {
			select {
			case <-done:
				return
			case <-tick.C:
			}
			for _, f := range files {
				text, err := os.ReadFile(f)
				if err != nil {
					continue
				}
				if _, err := os.Stat("/proc/" + strings.TrimSpace(string(text))); err != nil {
					_ = os.Remove(f)
				}
			}
		}
	}()
	t.Cleanup(func() { tick.Stop(); close(done); <-ended })
}

// check runs check.sh, and returns its result table and whether it succeeded.
func check(t *testing.T, env []string, parts ...string) (table string, good bool) {
	t.Helper()
	root, err := rig.Root()
	if err != nil {
		t.Fatal(err)
	}
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, filepath.Join(root, "test/gpu/check.sh"), append([]string{t.TempDir()}, parts...)...)
	cmd.Env = append(env, "LLMOS_CHECK_PROGRAM="+filepath.Join(bin, "llmos"))
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) } // on SIGTERM, the script stops the processes that it started
	cmd.WaitDelay = time.Minute
	out, err := cmd.CombinedOutput()
	t.Logf("%v\n%s", err, out)
	_, table, _ = strings.Cut(string(out), "\nafter ")
	return table, err == nil
}

// TestGPUCheckScriptPassesOnSimulatedGPUs runs every part of check.sh that needs neither PyTorch nor a
// model.
func TestGPUCheckScriptPassesOnSimulatedGPUs(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	for _, parts := range []string{"host inventory tested numbers shares watchdog", "stranger restart ranks"} {
		t.Run(parts, func(t *testing.T) {
			t.Parallel()
			table, good := check(t, pretend(t, first+" "+second), strings.Fields(parts)...)
			if !good || strings.Contains(table, "WRONG") {
				t.Error("something is wrong")
			}
			for _, part := range strings.Fields(parts) {
				want := "right   "
				if part == "ranks" { // The script skips this part, because its dependencies are not installed.
					want = "untried "
				}
				if !strings.Contains(table, "\n"+want+" "+part+" ") {
					t.Errorf("%s: not %s", part, want)
				}
			}
		})
	}
}

// TestGPUCheckScriptDetectsUndiscoveredGPU makes nvidia-smi list a GPU that the agent does not
// detect.
func TestGPUCheckScriptDetectsUndiscoveredGPU(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	t.Parallel()
	table, good := check(t, pretend(t, first), "inventory")
	if good || !strings.Contains(table, "\nWRONG    inventory  the devices are those of nvidia-smi") {
		t.Error("a device too many was not noticed")
	}
}
