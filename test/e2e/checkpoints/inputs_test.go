package checkpoints

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

const inputFileBytes = 5 << 20

// startWithInput starts a cluster whose only agent has the artifact corpus with four files.
func startWithInput(t *testing.T) *fixture.Cluster {
	if testing.Short() {
		t.Skip("starts a cluster")
	}
	t.Parallel()
	c := fixture.Start(t, rig.Config{Servers: 1, Agents: 1, Devices: "none", Timing: "fast", NoSharedDir: true})
	dir := filepath.Join(t.TempDir(), "corpus")
	c.Must(os.Mkdir(dir, 0o755))
	for i := range 4 {
		c.Must(os.WriteFile(filepath.Join(dir, fmt.Sprint("part-", i)), bytes.Repeat([]byte{'a' + byte(i)}, inputFileBytes), 0o644))
	}
	c.MustRun("data", "push", "--copies", "1", dir, "corpus")
	return c
}

func runJobFile(t *testing.T, c *fixture.Cluster, text string) {
	name := filepath.Join(t.TempDir(), "job.yaml")
	c.Must(os.WriteFile(name, []byte(text), 0o644))
	c.MustRun("run", "--wait", name)
}

func TestTasksOfTheAgentsUserShareAnInputAndCannotChangeIt(t *testing.T) {
	c := startWithInput(t)
	// Root can write, but only to its overlay. Another user's write fails.
	const script = `cd $LLMOS_INPUTS/corpus; echo "file $(stat -c %i part-1) $(head -c 1 part-0)"; printf x 1<>part-0 || true`
	var lines []string
	for _, name := range []string{"first", "second"} {
		runJobFile(t, c, fmt.Sprintf("{name: %s, inputs: [corpus], resources: {cpu: 100m}, command: [sh, -c, %q]}", name, script))
		_, line, _ := strings.Cut(c.WaitForLog(name, "file "), "file ")
		line, _, _ = strings.Cut(line, "\n")
		lines = append(lines, line)
	}
	isShared := lines[0] == lines[1] || os.Geteuid() != 0 // an unprivileged agent deletes a copy that no task uses
	if !isShared || !strings.HasSuffix(lines[1], " a") {
		t.Errorf("the jobs printed the inodes and first bytes %q, want the same inode and the byte a", lines)
	}
}

func TestNodeExtractsSmallFilesOnce(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("the agent cannot mount")
	}
	c := startWithInput(t)
	dir := t.TempDir()
	for i := range 300 {
		c.Must(os.WriteFile(filepath.Join(dir, fmt.Sprint(i)), []byte("original\n"), 0o644))
	}
	c.Must(os.WriteFile(filepath.Join(dir, "tool"), []byte("#!/bin/sh\neval \"$1\"\n"), 0o755))
	c.MustRun("data", "push", "--copies", "1", dir, "small")
	const script = `ln -s $LLMOS_INPUTS/a/small/2 out; cd $LLMOS_INPUTS/a; echo "found $(find small -type f | wc -l) $(cat small/0)"
		echo changed >small/0; rm small/1; touch small/new small/newer`
	const job = `{name: %s, inputs: [%s{artifact: small, path: a/small}], outputs: [{artifact: %[1]s, path: out}], resources: {cpu: 100m},
  command: [/run/llmos/task/inputs/a/small/tool, %[3]q]}`
	for name, otherInputs := range map[string]string{"alone": "", "both": "corpus, "} {
		runJobFile(t, c, fmt.Sprintf(job, name, otherInputs, script))
		c.WaitForLog(name, "found 301 original")
		pulled := t.TempDir()
		c.MustRun("data", "pull", name, pulled)
		if got, err := os.ReadFile(filepath.Join(pulled, "out")); string(got) != "original\n" {
			t.Errorf("the output that links to an input has %q (error: %v), want the input's data", got, err)
		}
	}
	if copies, _ := filepath.Glob(c.Agents[0].DataDir + "/environments/*/root/a/small"); len(copies) != 1 {
		t.Errorf("the node has the copies %q, want one", copies)
	}
}

func TestLaterTaskGetsNoDamagedFileOfAnExtractedInput(t *testing.T) {
	c := startWithInput(t)
	_, err := c.AddAgent(t.Context(), 2)
	c.Must(err)
	c.Must(c.WaitReady(t.Context()))
	const job = `{name: %s, where: "node = %s", inputs: [corpus], resources: {cpu: 100m},
  command: [sh, -c, "! grep -l x $LLMOS_INPUTS/corpus/*"]}`
	runJobFile(t, c, fmt.Sprintf(job, "first", c.Agents[0].Name))
	runJobFile(t, c, fmt.Sprintf(job, "replica", c.Agents[1].Name))
	files, _ := filepath.Glob(filepath.Join(c.Agents[0].DataDir, "checkpoints", "objects", "*", "[0-9]*"))
	for _, name := range files {
		if info, err := os.Stat(name); err == nil && info.Size() == inputFileBytes {
			c.Must(os.Chmod(name, 0o644))
			c.Must(os.WriteFile(name, bytes.Repeat([]byte("x"), inputFileBytes), 0))
			c.Must(os.Chmod(name, info.Mode()))
			c.Must(os.Chtimes(name, info.ModTime(), info.ModTime()))
		}
	}
	runJobFile(t, c, fmt.Sprintf(job, "second", c.Agents[0].Name))
}

func TestNodeStoresOnlyItsShardsOfAnInput(t *testing.T) {
	c := startWithInput(t)
	added, err := c.AddAgent(t.Context(), 2)
	c.Must(err)
	c.Must(c.WaitReady(t.Context()))
	runJobFile(t, c, fmt.Sprintf(`{name: read, count: 2, one_per_node: true, resources: {cpu: 100m}, inputs: [{artifact: corpus, shard: by-rank}],
  command: [sh, -c, "test $(cat $LLMOS_INPUTS/corpus/* | wc -c) = %d"]}`, 2*inputFileBytes))
	files, _ := filepath.Glob(filepath.Join(added.DataDir, "checkpoints", "*", "*", "[0-9]*"))
	fetched := 0
	for _, name := range files {
		if data, _ := os.ReadFile(name); len(data) == inputFileBytes && data[0] != 0 { // every shard also needs the index
			fetched++
		}
	}
	if fetched != 2 {
		t.Errorf("the second node has the data of %d files, want 2", fetched)
	}
}
