package frameworks

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

const replaceRankJob = `name: %s
on_failure: replace
retries: 3
checkpoint: {every: 1m}
roles:
  - name: worker
    count: 3
    command: [%s, %s, %s]
    env: {PYTHONPATH: %s, PYTHONDONTWRITEBYTECODE: "1"}
    resources: {gpus: 1}
`

// TestReplacingDDPRankKeepsOtherRanksRunning kills the rank that hosts the rendezvous store of a
// DistributedDataParallel job on Gloo. The other ranks must keep their processes, and the final
// loss must equal that of a run without failures.
func TestReplacingDDPRankKeepsOtherRanksRunning(t *testing.T) {
	if os.Getenv(frameworksEnv) == "" {
		t.Skip("make e2e-frameworks installs the frameworks and runs this test")
	}
	root, err := rig.Root()
	if err != nil {
		t.Fatal(err)
	}
	c := fixture.StartWithTimeout(t, rig.Config{Servers: 1, Agents: 2, Devices: "2xH100-80GB"}, clusterTimeout)
	train := func(name, faults string) (processes, losses []string) {
		file := filepath.Join(t.TempDir(), "job.yaml")
		job := fmt.Sprintf(replaceRankJob, name, filepath.Join(root, "bin/frameworks/torch/bin/python"), filepath.Join(root, "test/external/frameworks/testdata/kept.py"), faults,
			filepath.Join(root, "agent/sdk/python/src"))
		if err := os.WriteFile(file, []byte(job), 0o600); err != nil {
			t.Fatal(err)
		}
		out, err := c.Command(c.Ctx, "run", "--follow", file).CombinedOutput()
		if err != nil {
			t.Fatalf("llmos run failed: %v\n%s", err, out)
		}
		t.Logf("%s", regexp.MustCompile(`(?m)^.*@llmos.*\n`).ReplaceAll(out, nil))
		found := func(pattern string) []string {
			return slices.Compact(slices.Sorted(slices.Values(regexp.MustCompile(pattern).FindAllString(string(out), -1))))
		}
		return found(`rank \d is process \d+`), found(`rank \d ends with loss \S+`)
	}
	_, want := train("whole", `"0:0:0:SIGKILL"`)
	processes, losses := train("broken", `"1:0:25:SIGKILL"`)
	if len(processes) != 4 {
		t.Errorf("the job logged the processes %q, want 4: one for each rank and one replacement", processes)
	}
	if len(want) != 3 || !slices.Equal(losses, want) {
		t.Errorf("the job ended with the losses %q, want %q as in a run without failures", losses, want)
	}
}
