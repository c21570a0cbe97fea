package frameworks

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

// withLightning is the environment variable that make sets when Lightning is installed. CI skips
// Lightning because it takes too long to install.
const withLightning = "LLMOS_TEST_LIGHTNING"

// script is a training program written as its framework's documentation recommends, with the
// command that runs it.
type script struct {
	name    string
	flags   string   // flags for llmos run
	command []string // paths are relative to the make frameworks environments or to testdata
	want    []string // expected log lines, without the rank prefix
}

// TestUnmodifiedFrameworkScriptsRun runs programs that were not written for llmos on two nodes with
// two devices each. The jobs use no framework-specific setting, environment variable or flag.
func TestUnmodifiedFrameworkScriptsRun(t *testing.T) {
	if os.Getenv(frameworksEnv) == "" {
		t.Skip("make e2e-frameworks installs the frameworks and runs this test")
	}
	runScriptsAsJobs(t, []script{
		{"Accelerate", "-n 2", []string{"torch/bin/accelerate", "launch", "accelerated.py"},
			[]string{"process 0 of 2 learned: True 4 batches", "process 1 of 2 learned: True 4 batches"}},
		{"Trainer", "--retries 1 --checkpoint 1m --checkpoint-path out", []string{"torch/bin/python", "trainer.py"},
			[]string{"went on from out/checkpoint-20 to step 40"}},
		{"Trainer in memory", "--retries 1 --checkpoint-memory 1s --checkpoint-path out", []string{"torch/bin/python", "trainer.py"},
			[]string{"went on from out/checkpoint-20 to step 40"}},
		{"JAX", "-n 2", []string{"wheels/bin/python", "processes.py"},
			[]string{"process 0 of 2: the sum is 3", "process 1 of 2: the sum is 3"}},
	})
}

// TestLightningLaunchesOneProcessPerDevice checks that Lightning can start its own process for each
// device of a task.
func TestLightningLaunchesOneProcessPerDevice(t *testing.T) {
	if os.Getenv(withLightning) == "" {
		t.Skip("make e2e-lightning installs Lightning and runs this test")
	}
	runScriptsAsJobs(t, []script{
		{"one node", "--gpus 2", []string{"lightning/bin/python", "lightning_ddp.py", "2", "1"},
			[]string{"rank 0 of 2 took 8 steps", "rank 1 of 2 took 8 steps"}},
		{"two nodes", "-n 2 --gpus 2", []string{"lightning/bin/python", "lightning_ddp.py", "2", "2"},
			[]string{"rank 0 of 4 took 4 steps", "rank 1 of 4 took 4 steps", "rank 2 of 4 took 4 steps", "rank 3 of 4 took 4 steps"}},
		{"fabric run", "-n 4 --gpus 1", []string{"lightning/bin/fabric", "run", "fabric_sum.py"},
			[]string{"process 0 of 4: the sum is 10", "process 1 of 4: the sum is 10", "process 2 of 4: the sum is 10", "process 3 of 4: the sum is 10"}},
		// This case uses the Lightning environment because Debian's PyTorch predates
		// torch.distributed.checkpoint.
		{"dcp in memory", "-n 2 --retries 1 --checkpoint-memory 1s", []string{"lightning/bin/python", "sharded.py"},
			[]string{"rank 0 went on from 20 to 30", "rank 1 went on from 20 to 130"}},
	})
}

func runScriptsAsJobs(t *testing.T, scripts []script) {
	root, err := rig.Root()
	if err != nil {
		t.Fatal(err)
	}
	c := fixture.StartWithTimeout(t, rig.Config{Servers: 1, Agents: 2, Devices: "2xH100-80GB"}, clusterTimeout)
	for _, s := range scripts {
		t.Run(s.name, func(t *testing.T) {
			began := time.Now()
			work := t.TempDir()
			if err := os.CopyFS(work, os.DirFS("testdata")); err != nil {
				t.Fatal(err)
			}
			args := append(append([]string{"run", "--follow"}, strings.Fields(s.flags)...), "--", filepath.Join(root, "bin", "frameworks", s.command[0]))
			cmd := c.Command(c.Ctx, append(args, s.command[1:]...)...)
			cmd.Dir = work
			out, err := cmd.CombinedOutput()
			if err != nil {
				t.Fatalf("llmos run failed: %v\n%s", err, out)
			}
			for _, line := range s.want {
				if strings.Count(string(out), line+"\n") != 1 {
					t.Errorf("the job did not print %q exactly once:\n%s", line, out)
				}
			}
			t.Logf("%.0f s", time.Since(began).Seconds())
		})
	}
}
