package frameworks

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"llmos/test/rig"
)

const keptJob = `name: %s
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
	if os.Getenv(installed) == "" {
		t.Skip("make e2e-frameworks installs the frameworks and runs this")
	}
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	root, err := rig.Root()
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), clusterTimeout)
	defer cancel()
	c, err := rig.Start(ctx, rig.Config{Bin: bin, Dir: t.TempDir(), Servers: 1, Agents: 2, Devices: "2xH100-80GB"})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	train := func(name, harms string) (processes, losses []string) {
		file := filepath.Join(t.TempDir(), "job.yaml")
		job := fmt.Sprintf(keptJob, name, filepath.Join(root, "bin/frameworks/torch/bin/python"), filepath.Join(root, "test/frameworks/testdata/kept.py"), harms,
			filepath.Join(root, "agent/sdk/python/src"))
		if err := os.WriteFile(file, []byte(job), 0o600); err != nil {
			t.Fatal(err)
		}
		out, err := c.Command(ctx, "run", "--follow", file).CombinedOutput()
		if err != nil {
			t.Fatalf("%v\n%s", err, out)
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
		t.Errorf("want three processes and one more for the one that was killed, got %q", processes)
	}
	if len(want) != 3 || !slices.Equal(losses, want) {
		t.Errorf("it ends with %q, and without failures with %q", losses, want)
	}
}
