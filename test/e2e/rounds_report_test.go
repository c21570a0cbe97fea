package e2e

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"llmos/test/harness/rig"
)

// submitSites submits a job that runs testdata/rounds_site.py with the given actions.
func submitSites(t *testing.T, c *testCluster, flags, actions string) {
	t.Helper()
	root, err := rig.Root()
	c.Must(err)
	sdk := filepath.Join(root, "agent/sdk/python/src")
	args := append([]string{"run", "--cpu", "0.1", "--env", "PYTHONPATH=" + sdk}, strings.Fields(flags)...)
	args = append(args, "--", "python3", filepath.Join(root, "test/e2e/testdata/rounds_site.py"))
	mustRun(t, c, append(args, strings.Fields(actions)...)...)
}

// checkLines fails the test unless each pattern matches a whole line of the output, in order.
func checkLines(t *testing.T, output string, patterns ...string) {
	t.Helper()
	if !regexp.MustCompile(`(?m)^` + strings.Join(patterns, `$(?s:.*)^`) + `$`).MatchString(output) {
		t.Errorf("the output is:\n%s\nwant lines that match:\n%s", output, strings.Join(patterns, "\n"))
	}
}

func TestWhyShowsRoundsOfSites(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 2, "1xH100-80GB")
	queues := filepath.Join(t.TempDir(), "queues.yaml")
	c.Must(os.WriteFile(queues, []byte("queues:\n  - name: vision\n  - name: language\n"), 0o644))
	mustRun(t, c, "queue", "apply", queues)

	submitSites(t, c, "--name alone --wait", "ok ok")
	finished := mustRun(t, c, "why", "alone")
	checkLines(t, finished, `round 2: closed \S+ ago at step 100, with 1Mi from site 0, after waiting \S+`,
		`site 0: finished; waited \S+ and sent 2Mi in total`)
	if strings.Contains(finished, "open") {
		t.Errorf("a finished job has an open round:\n%s", finished)
	}

	// Site 3 ends after round 1, and round 2 leaves out site 2.
	submitSites(t, c, "--name lm --queue vision --array 4 --env SITES=4", "ok 0=ok 1=ok 2=nan 0=ok 1=join 2=join 1=hold 2=hold")
	const open = "round 3: open; site 0 announced; sites 1-2 training; site 3 finished"
	checkLines(t, c.WaitForOutput(open, "why", "lm"),
		`round 2: closed \S+ ago at step 100, with 2Mi from sites 0-1, after waiting \S+`,
		open,
		`site 2: training; .*; left out of round 2, because its contribution was not finite`,
		`site 0: announced; waited \S+ and sent 2Mi in total`,
		`site 3: finished; waited \S+ and sent 1Mi in total`)
	checkLines(t, mustRun(t, c, "why", "lm-1_1"), open, `site 1: training; .*`, `site 2: .*`)
	checkLines(t, mustRun(t, c, "why", "-o", "json", "lm"), `.*"`+open+`".*`)

	artifact := c.getJob("lm-1").SiteRun.Artifact
	checkRoundsAreNoArtifact(t, c, artifact)
	checkRoundsAreHiddenFromOtherTeam(t, c, artifact)
	c.WaitForOutput(open, "why", "lm")

	for _, agent := range c.Agents {
		agent.Kill()
	}
	checkLines(t, c.WaitForOutput("the run cannot continue", "why", "lm"),
		`lm-1 is running: the run cannot continue, because the shared weights of round 2 are only on unreachable nodes \(\S+, \S+\); .*`,
		`next step: restart or reconnect those nodes.*`,
		"round 3: open; sites 0-2 unreachable; site 3 finished")
}

// checkRoundsAreNoArtifact checks that the data commands of an administrator neither show nor change the rounds.
func checkRoundsAreNoArtifact(t *testing.T, c *testCluster, artifact string) {
	t.Helper()
	for _, command := range []string{"data ls", "data ls -o json", "data du", "data du -o json", "data rm --older-than 1ms --yes"} {
		r := runCLI(t, c, strings.Fields(command)...)
		if r.code != 0 || strings.Contains(r.stdout+r.stderr, "llmos-rounds") {
			t.Errorf("llmos %s: %v, want success without the rounds", command, r)
		}
	}
	for _, args := range [][]string{
		{"ls", artifact},
		{"rm", "--yes", "--all", artifact},
		{"rm", "--yes", artifact + "@1"},
		{"pull", artifact, t.TempDir()},
	} {
		r := runCLI(t, c, append([]string{"data"}, args...)...)
		if r.code == 0 || !strings.Contains(r.stderr, "there is no artifact") {
			t.Errorf("llmos data %s: %v, want the error for a missing artifact", args, r)
		}
	}
}

func checkRoundsAreHiddenFromOtherTeam(t *testing.T, c *testCluster, artifact string) {
	t.Helper()
	token, err := c.Run(c.Ctx, "token", "create", "--for", "erin", "--role", "member", "--queue", "language", "--quiet")
	c.Must(err)
	mustRun(t, c, "access", "close")
	env := []string{"LLMOS_TOKEN=" + strings.TrimSpace(token), "LLMOS_SERVER=" + c.ServerAddrs(), "LLMOS_CLIENT_DIR=" + t.TempDir()}
	const notFound = 3
	for command, want := range map[string]int{
		"why lm-1":              notFound,
		"why lm-1_0":            notFound,
		"data ls " + artifact:   notFound,
		"data pull " + artifact: notFound,
		"data du":               0,
		"ps --all -o json":      0,
	} {
		r := runProgram(t, env, c.LLMOS(), strings.Fields(command)...)
		if r.code != want || strings.Contains(r.stdout, "round") {
			t.Errorf("llmos %s as a member of another team: %v, want code %d and no rounds", command, r, want)
		}
	}
}
