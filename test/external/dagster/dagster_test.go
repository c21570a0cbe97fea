package dagster

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

// writeProject returns a directory with the scripts in testdata, and with the flow and job files of the manual.
func writeProject(c *fixture.Cluster) string {
	dir := c.T.TempDir()
	c.Must(os.CopyFS(dir, os.DirFS("testdata")))
	page, err := os.ReadFile("../../../docs/jobs/orchestrators.md")
	c.Must(err)
	names := []string{"flow.py", "prepare.yaml", "train.yaml", "evaluate.yaml"}
	blocks := regexp.MustCompile("(?s)```\\w+\n(.*?)```").FindAllSubmatch(page, -1)
	if len(blocks) != len(names) {
		c.T.Fatalf("the page has %d code blocks, want %d", len(blocks), len(names))
	}
	for i, name := range names {
		c.Must(os.WriteFile(filepath.Join(dir, name), blocks[i][1], 0o644))
	}
	return dir
}

func TestFlowReadsEachShardOnceAndSubmitsNoJobTwice(t *testing.T) {
	environment := os.Getenv("LLMOS_TEST_DAGSTER")
	if environment == "" {
		t.Skip("make e2e-dagster installs Dagster and runs this test")
	}
	c := fixture.Start(t, rig.Config{Servers: 1, Agents: 3, Timing: "fast", NoSharedDir: true})
	sdk, err := filepath.Abs("../../../agent/sdk/python/src")
	c.Must(err)
	flow := exec.CommandContext(c.Ctx, filepath.Join(environment, "bin", "python"), "drive.py")
	flow.Dir = writeProject(c)
	flow.Env = append(c.Command(c.Ctx).Environ(), "PYTHONPATH="+sdk, "LLMOS_PROGRAM="+c.LLMOS())
	out, err := flow.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "retried: prepare train\n") {
		t.Fatalf("the flow printed %s (error: %v), want success after a retry of prepare and of train", out, err)
	}

	var want []string
	for index := range 12 {
		want = append(want, fmt.Sprintf("tokens-%02d", index))
	}
	read := regexp.MustCompile(`tokens-\d+`).FindAllString(c.MustRun("logs", "train"), -1)
	if slices.Sort(read); !slices.Equal(read, want) {
		t.Errorf("the training tasks read %q, want %q", read, want)
	}
	c.WaitForLog("evaluate", "evaluated weights of train-1")
	listed := regexp.MustCompile(`(?m)^\w+-\d+(_7)?\b`).FindAllString(c.MustRun("ps", "--all", "--copies"), -1)
	slices.Sort(listed)
	wantJobs := []string{"evaluate-1", "prepare-1", "prepare-1_7", "prepare-2", "prepare-2_7", "train-1"}
	if !slices.Equal(listed, wantJobs) {
		t.Errorf("the jobs, with index 7 of each array, are %q, want %q", listed, wantJobs)
	}
}
