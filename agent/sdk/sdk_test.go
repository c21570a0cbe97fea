package sdk

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"llmos/test/harness/releases"
	"llmos/test/harness/rig/wires"
	"llmos/transport/collective/hosthub"
)

// isolated reports whether this process runs in its own network and mount namespaces. See
// TestPythonCollectivesRunAcrossTwoHosts.
var isolated bool

// TestMain lets the test binary act as the collective hub, so that the tests need no llmos binary.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == hosthub.Subcommand {
		os.Exit(hosthub.Main(os.Args[2:]))
	}
	if last := len(os.Args) - 1; os.Args[last] == wires.Flag {
		isolated, os.Args = true, os.Args[:last]
	}
	os.Exit(m.Run())
}

// findPython returns the path of a Python interpreter that the SDK supports, or skips the test.
func findPython(t *testing.T) (pythonPath string) {
	t.Helper()
	path, err := exec.LookPath("python3")
	if err != nil {
		t.Skip("python3 is not installed")
	}
	if err := exec.Command(path, "-c", "import sys; sys.exit(sys.version_info < (3, 9))").Run(); err != nil {
		t.Skipf("%s is older than 3.9, or does not run: %v", path, err)
	}
	return path
}

func TestPythonSDKUnitTestsPass(t *testing.T) {
	source, err := filepath.Abs("python/src")
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(findPython(t), "-m", "unittest", "discover", "-s", "tests")
	cmd.Dir = "python"
	cmd.Env = append(os.Environ(), "PYTHONPATH="+strings.Trim(source+":"+os.Getenv("LLMOS_TEST_CLOUDPICKLE"), ":"), "PYTHONDONTWRITEBYTECODE=1")
	out, err := cmd.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "\nOK") {
		t.Fatalf("%v\n%s", err, out)
	}
}

// TestPythonCollectivesRunAcrossLocalRanks runs real rank processes, and also covers NumPy and
// PyTorch if they are installed.
func TestPythonCollectivesRunAcrossLocalRanks(t *testing.T) {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	source, err := filepath.Abs("python/src")
	if err != nil {
		t.Fatal(err)
	}
	for _, python := range []string{"/usr/bin/python3", "python3"} {
		if exec.Command(python, "-c", "import numpy").Run() != nil {
			continue
		}
		cmd := exec.Command(python, "-m", "unittest", "-v", "test_collective", "test_ddp")
		cmd.Dir = "python/tests"
		cmd.Env = append(os.Environ(), "PYTHONPATH="+source, "PYTHONDONTWRITEBYTECODE=1", "LLMOS_PROGRAM="+self)
		out, err := cmd.CombinedOutput()
		t.Logf("%s", out)
		if err != nil {
			t.Fatal(err)
		}
		return
	}
	t.Skip("numpy is not installed")
}

// TestOldSDKsWorkWithCurrentCollectiveHub runs the collective tests with the SDK of each release but
// the first, because users keep old SDKs in their environments.
func TestOldSDKsWorkWithCurrentCollectiveHub(t *testing.T) {
	for _, r := range releases.All()[1:] {
		t.Run(r.Commit, func(t *testing.T) {
			if testing.Short() && r.Commit != releases.Latest().Commit {
				t.Skip("make test-all also tests the earlier releases")
			}
			testReleasedSDK(t, r.Commit)
		})
	}
}

// TestHubRejectsSDKThatStartsHubInEachTask runs one of two local tasks with the first release's SDK.
func TestHubRejectsSDKThatStartsHubInEachTask(t *testing.T) {
	keyFile := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(keyFile, bytes.Repeat([]byte("ab"), 32), 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, systemPython, "-W", "ignore", "-c", "import llmos.collective as c; c.barrier()")
	cmd.Env = append(releasedSDKEnv(t, releases.First().Commit), "RANK=1", "WORLD_SIZE=2", "LOCAL_RANK=0", "LOCAL_WORLD_SIZE=1",
		"LLMOS_LOCAL_RANK=1", "LLMOS_LOCAL_WORLD_SIZE=2", "LLMOS_JOB_ID=sdk-1", "LLMOS_EPOCH=1",
		"MASTER_ADDR=127.0.0.1", "MASTER_PORT=1", "LLMOS_ATTEMPT_KEY_FILE="+keyFile)
	stderr, err := cmd.StderrPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	got, err := bufio.NewReader(stderr).ReadString('\n')
	cancel() // The rank would try to reach its hub for a minute.
	_ = cmd.Wait()
	want := "llmos: the collective hub has stopped: the Python SDK of this job is too old for several tasks on one node; " +
		"upgrade the llmos package in the job's environment\n"
	if got != want {
		t.Errorf("the task printed %q (%v), want %q", got, err, want)
	}
}

func testReleasedSDK(t *testing.T, released string) {
	cmd := exec.Command(systemPython, "-m", "unittest", "-v", "test_collective")
	cmd.Dir = "python/tests"
	cmd.Env = releasedSDKEnv(t, released)
	if out, err := cmd.CombinedOutput(); err != nil || strings.Contains(string(out), "skipped") {
		t.Fatalf("%v\n%s", err, out)
	}
}

// systemPython has os.memfd_create, which old SDKs need and other builds of Python can lack.
const systemPython = "/usr/bin/python3"

// releasedSDKEnv returns an environment in which systemPython uses a release's SDK with the current hub.
func releasedSDKEnv(t *testing.T, released string) []string {
	t.Helper()
	if exec.Command(systemPython, "-c", "import numpy").Run() != nil {
		t.Skip("numpy is not installed")
	}
	archive, err := exec.Command("git", "-C", "../..", "archive", released, "agent/sdk/python/src").Output()
	if err != nil {
		t.Skipf("this clone has no commit %s", released)
	}
	dir := t.TempDir()
	unpack := exec.Command("tar", "-x", "-C", dir)
	unpack.Stdin = bytes.NewReader(archive)
	if out, err := unpack.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	source := filepath.Join(dir, "agent/sdk/python/src")
	return append(os.Environ(), "PYTHONPATH="+source, "PYTHONDONTWRITEBYTECODE=1", "LLMOS_PROGRAM="+self)
}

// TestPythonCollectivesRunAcrossTwoHosts runs four ranks in two network namespaces that act as
// hosts. It covers every gradient format and the death of a rank on the other host.
func TestPythonCollectivesRunAcrossTwoHosts(t *testing.T) {
	const python, key = "/usr/bin/python3", "00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff"
	if err := wires.CheckSupport(); err != nil {
		t.Skip(err)
	}
	if exec.Command(python, "-c", "import torch").Run() != nil {
		t.Skip("torch is not installed")
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	if !isolated {
		cmd := exec.Command(self, "-test.run=^TestPythonCollectivesRunAcrossTwoHosts$", "-test.v", wires.Flag)
		cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS}
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		return
	}
	hosts := []wires.Host{{Name: "sdk0", IP: "10.77.0.2"}, {Name: "sdk1", IP: "10.77.0.3"}}
	if _, err := wires.New(hosts); err != nil {
		t.Fatal(err)
	}
	keyFile := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(keyFile, []byte(key), 0o600); err != nil {
		t.Fatal(err)
	}
	var all sync.WaitGroup
	for rank := range 4 {
		args := append(wires.CommandPrefix(hosts[rank/2].Name), python, "python/tests/hosts.py")
		cmd := exec.Command(args[0], args[1:]...)
		cmd.Env = append(os.Environ(), fmt.Sprintf("RANK=%d", rank), fmt.Sprintf("LOCAL_RANK=%d", rank%2), "WORLD_SIZE=4", "LOCAL_WORLD_SIZE=2",
			"MASTER_ADDR="+hosts[0].IP, "MASTER_PORT=29500", "GLOO_SOCKET_IFNAME=eth0", "LLMOS_JOB_ID=hosts-1", "LLMOS_EPOCH=1",
			"LLMOS_ATTEMPT_KEY_FILE="+keyFile, "LLMOS_PROGRAM="+self, "PYTHONPATH=python/src", "PYTHONDONTWRITEBYTECODE=1")
		all.Go(func() {
			out, err := cmd.CombinedOutput()
			if rank == 3 && strings.Contains(string(out), "well\n") {
				return // This rank kills itself on purpose.
			}
			if err != nil || !strings.Contains(string(out), "well\nrank 3 is to blame\n") {
				t.Errorf("rank %d exited with error %v, want success and a report that rank 3 died; output:\n%s", rank, err, out)
			}
		})
	}
	all.Wait()
}

// TestPythonSDKPassesStrictMypy type-checks the SDK in mypy's strict mode. It uses the mypy from
// the environment that `make frameworks` creates, or else from the Python in PATH.
func TestPythonSDKPassesStrictMypy(t *testing.T) {
	path := "../../bin/frameworks/wheels/bin/python"
	if _, err := os.Stat(path); err != nil {
		path = findPython(t)
	}
	path, err := filepath.Abs(path)
	if err != nil {
		t.Fatal(err)
	}
	if err := exec.Command(path, "-c", "import mypy").Run(); err != nil {
		t.Skip("mypy is not installed; make frameworks installs it")
	}
	cmd := exec.Command(path, "-m", "mypy", "--cache-dir", t.TempDir())
	cmd.Dir = "python"
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}
