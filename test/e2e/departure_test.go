package e2e

import (
	"strings"
	"testing"

	"llmos/test/harness/wait"
	"llmos/test/manual"
)

func documentedLeaveCommand(t *testing.T) string {
	page, err := manual.Read("docs/admin/nodes.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, b := range page.Blocks {
		if strings.HasPrefix(b.Text, "sudo llmos agent leave") {
			return strings.TrimSpace(b.Text)
		}
	}
	t.Fatal("the page has no example of llmos agent leave")
	return ""
}

// TestDepartingNodeHandsOverCheckpointsAndArtifacts announces the departure of a node that has the
// only copies of an artifact, a checkpoint on disk and a checkpoint in memory. The jobs cannot
// restart before the host is gone, so they can resume only from copies.
func TestDepartingNodeHandsOverCheckpointsAndArtifacts(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 1, "1xH100-80GB")
	host := c.Agents[0]
	leave := func(args ...string) commandResult {
		return runProgram(t, nil, c.LLMOS(), append([]string{"agent", "leave", "--data-dir", host.DataDir}, args...)...)
	}
	dir, _ := writeDataSet(t, "weights", 100)
	mustRun(t, c, "data", "push", dir, "weights", "--copies", "1")

	for args, want := range map[string]string{
		"":                       "--deadline is required",
		"--deadline 25h":         "invalid deadline 25h: must be from 1s to 24h",
		"--cancel --deadline 1m": "--deadline cannot be used with --cancel",
	} {
		if s := leave(strings.Fields(args)...); s.code != 2 || !strings.Contains(s.stderr, want) {
			t.Errorf("llmos agent leave %s: exit code %d and %q, want 2 and %q", args, s.code, s.stderr, want)
		}
	}
	const alone = "the drain is incomplete: no other node has a copy of 1 artifact version (100 bytes): artifact weights@1"
	if s := leave("--deadline", "1h"); s.code != 5 || !strings.Contains(s.stderr, alone) {
		t.Errorf("the only node left with exit code %d and %q, want 5 and %q", s.code, s.stderr, alone)
	}
	if s := leave("--cancel"); s.code != 0 {
		t.Fatalf("llmos agent leave --cancel returned %v, want exit code 0", s)
	}
	wait.For(t, "the drain to end", func() bool { return !strings.Contains(mustRun(t, c, "nodes"), "drain") })

	jobs := map[string]string{"disk": "copies: 1", "memory": "copies: 1, memory: 1h"}
	for name, checkpoint := range jobs {
		mustRun(t, c, "run", writeJobFile(t, "name: "+name+"\ncheckpoint: {"+checkpoint+`}
resources: {gpu_share: 0.5, cpu: 100m}
grace: 1h
command:
  - sh
  - -c
  - |
    [ -z "$LLMOS_RESUME" ] || { echo "resumed $(cat $LLMOS_RESUME/state)"; exit 0; }
    d=$LLMOS_CHECKPOINT_DIR
    trap 'mkdir $d/.new; echo saved > $d/.new/state; mv $d/.new $d/step-1; exit 0' TERM
    sleep 600 & echo ready; wait
`))
	}
	for name := range jobs {
		c.WaitUntilReady(name)
	}
	c.Devices = "none" // the second node can store data, but cannot run the jobs
	addAgent := func() {
		_, err := c.AddAgent(c.Ctx, len(c.Agents))
		c.Must(err)
	}
	addAgent()
	if err := c.WaitReady(c.Ctx); err != nil {
		t.Fatal(err)
	}

	script := documentedLeaveCommand(t) + ` --data-dir "$1"`
	if s := runProgram(t, nil, "sh", "-c", strings.Replace(script, "sudo llmos", `"$0"`, 1), c.LLMOS(), host.DataDir); s.code != 0 {
		t.Fatalf("llmos agent leave returned %v, want exit code 0", s)
	}
	host.KillHost()
	c.Devices = "1xH100-80GB"
	addAgent()
	for name := range jobs {
		mustRun(t, c, "wait", name)
		if log := mustRun(t, c, "logs", name); !strings.Contains(log, "resumed saved") {
			t.Errorf("job %s printed %q, want \"resumed saved\"", name, log)
		}
	}
	mustRun(t, c, "data", "pull", "weights", t.TempDir()+"/weights")
}
