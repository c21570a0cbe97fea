package childproc

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"testing"

	"llmos/test/harness/wait"
)

// parentEnvVar makes the test binary start a child and then exit.
const parentEnvVar = "LLMOS_TEST_CHILDPROC_PARENT"

// The main thread cannot exit, so init keeps the tests off that thread.
func init() { runtime.LockOSThread() }

func TestChildSurvivesExitOfCallingThread(t *testing.T) {
	cmd := exec.CommandContext(t.Context(), "sleep", "600")
	var thread int
	started := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread exits with this goroutine
		thread = syscall.Gettid()
		started <- Start(cmd)
	}()
	if err := <-started; err != nil {
		t.Fatal(err)
	}
	// The kernel sends parent-death signals before it removes the thread.
	wait.For(t, "the exit of the calling thread", func() bool {
		return errors.Is(syscall.Tgkill(os.Getpid(), thread, 0), syscall.ESRCH)
	})

	if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	if got, want := fmt.Sprint(cmd.Wait()), "signal: terminated"; got != want {
		t.Errorf("Wait() = %q, want %q", got, want)
	}
}

func TestChildExitsWithParentProcess(t *testing.T) {
	if os.Getenv(parentEnvVar) != "" {
		child := exec.Command("sleep", "600")
		child.Stdout = os.Stdout
		if err := Start(child); err != nil {
			t.Fatal(err)
		}
		return
	}
	parent := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	parent.Env = append(os.Environ(), parentEnvVar+"=1")
	parent.WaitDelay = wait.Timeout
	// The child keeps the output pipe open for as long as the child runs.
	if out, err := parent.Output(); err != nil {
		t.Errorf("Output() = %q, %v, want both processes to exit", out, err)
	}
}

func TestStartReportsMissingProgram(t *testing.T) {
	if err := Start(exec.Command("/nonexistent/program")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("Start() = %v, want %v", err, os.ErrNotExist)
	}
}
