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

	"llmos/test/harness/rig"
)

const (
	firstGPU  = "GPU-11111111-1111-1111-1111-111111111111"
	secondGPU = "GPU-22222222-2222-2222-2222-222222222222"

	scriptTimeout = 8 * time.Minute
)

// simulatedHostEnv returns the environment of a host with two simulated GPUs, whose memory usage
// follows what the jobs allocate.
func simulatedHostEnv(t *testing.T, visibleGPUs string) []string {
	t.Helper()
	dir, err := os.MkdirTemp("/tmp", "gpucheck") // Jobs of any user must be able to write to this directory.
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	if err := os.Chmod(dir, 0o777); err != nil {
		t.Fatal(err)
	}
	library, script := filepath.Join(dir, "libcuda.so"), filepath.Join(dir, "devices.yaml")
	out, err := exec.Command("gcc", "-shared", "-fPIC", "-o", library, "-DFOLDER=\""+dir+"\"", "-DFIRST=\""+firstGPU+"\"", "testdata/libcuda.c").CombinedOutput()
	if err != nil {
		t.Fatalf("cannot build the fake libcuda.so: %v\n%s", err, out)
	}
	text := "devices:\n"
	uses := "uses:\n"
	var files []string
	for i, id := range []string{firstGPU, secondGPU} {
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
	releaseMemoryOnExit(t, files)
	here, err := filepath.Abs("testdata")
	if err != nil {
		t.Fatal(err)
	}
	// The simulated driver reports the process IDs of the test's namespace.
	namespace, err := os.Readlink("/proc/self/ns/pid")
	if err != nil {
		t.Fatal(err)
	}
	return append(os.Environ(), "LLMOS_CHECK_HOST_PID_NAMESPACE="+namespace, "PATH="+here+":"+os.Getenv("PATH"), "GPUS="+visibleGPUs, "LLMOS_DEVICES_SPEC="+script,
		"LLMOS_CHECK_SHARED_DIR="+dir, "SUDO_USER=",
		"LLMOS_CHECK_LIBCUDA="+library, "LLMOS_CHECK_INSTALL=no", "LLMOS_CHECK_SECOND=second", "LLMOS_CHECK_SSH="+here+"/ssh")
}

// releaseMemoryOnExit simulates the driver by releasing the GPU memory of each process that exits.
func releaseMemoryOnExit(t *testing.T, files []string) {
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

// runCheckScript runs check.sh, and returns its report and whether it succeeded.
func runCheckScript(t *testing.T, env []string, parts ...string) (report string, ok bool) {
	t.Helper()
	root, err := rig.Root()
	if err != nil {
		t.Fatal(err)
	}
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), scriptTimeout)
	defer cancel()
	dir := t.TempDir()
	cmd := exec.CommandContext(ctx, filepath.Join(root, "test/gpu/check.sh"), append([]string{dir}, parts...)...)
	cmd.Env = append(env, "LLMOS_CHECK_PROGRAM="+filepath.Join(bin, "llmos"))
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) } // on SIGTERM, the script stops the processes that it started
	cmd.WaitDelay = time.Minute
	out, err := cmd.CombinedOutput()
	t.Logf("%v\n%s", err, out)
	return readReport(t, dir), err == nil
}

// TestGPUCheckScriptPassesOnSimulatedGPUs runs the parts of check.sh that need no PyTorch, model or
// container runtime.
func TestGPUCheckScriptPassesOnSimulatedGPUs(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	t.Parallel()
	for _, parts := range []string{"host inventory models domain rows tested numbers shares watchdog", "stranger restart roles services shared hosts"} {
		t.Run(parts, func(t *testing.T) {
			t.Parallel()
			report, ok := runCheckScript(t, simulatedHostEnv(t, firstGPU+" "+secondGPU), strings.Fields(parts)...)
			if !ok || strings.Contains(report, "\nFAIL") {
				t.Errorf("check.sh reported a failure, want every check to pass:\n%s", report)
			}
			const remoteService = "\npass  hosts      a job reaches its service on the other host\n"
			if strings.HasSuffix(parts, " hosts") && !strings.Contains(report, remoteService) {
				t.Errorf("the report lacks %q:\n%s", remoteService, report)
			}
			for _, part := range strings.Fields(parts) {
				if !strings.Contains(report, "\npass  "+part+" ") {
					t.Errorf("the report has no passed check of the part %s, want at least one", part)
				}
			}
		})
	}
}

// TestGPUCheckScriptDetectsDifferencesFromNvidiaSMI makes nvidia-smi contradict the agent.
func TestGPUCheckScriptDetectsDifferencesFromNvidiaSMI(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	t.Parallel()
	env := append(simulatedHostEnv(t, firstGPU), "GPU_MIB=40960", "REMAPPED="+firstGPU, "CLUSTER_UUID=00112233-4455-6677-8899-aabbccddeeff")
	report, ok := runCheckScript(t, env, "inventory", "models", "rows", "domain")
	if ok {
		t.Error("check.sh succeeded although nvidia-smi contradicts the agent, want a failure")
	}
	for _, want := range []string{"inventory  the devices are those", "models     the memory size", "rows       " + firstGPU, "domain     the label nvlink_domain"} {
		if !strings.Contains(report, "\nFAIL  "+want) {
			t.Errorf("the report lacks a FAIL line for %q, want one:\n%s", want, report)
		}
	}
}
