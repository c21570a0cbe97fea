// Package operate runs the commands of the administration pages in docs/admin, on servers and
// agents that are real processes. It runs every block that has a host attribute and no test
// attribute.
//
// Each host is a loopback address and a directory. Fake commands on the PATH
// (fake_commands_test.go) replace systemctl and the package manager. The type testbed
// (testbed_test.go) starts and stops the services.
package operate

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"llmos/test/harness/rig"
	"llmos/test/manual"
)

const (
	setupPage      = "docs/admin/high-availability.md"
	upgradePage    = "docs/admin/upgrade.md"
	recoveryPage   = "docs/admin/recovery.md"
	monitoringPage = "docs/admin/monitoring.md"
	auditPage      = "docs/admin/audit.md"
)

// step is a section of a page whose blocks the test runs.
type step struct {
	page, section string
	before        func(*testbed) // prepares the hosts; may be nil
	output        string         // regular expression that the output of the blocks must match
}

// steps lists the sections in the order in which they run, all on the same cluster.
var steps = []step{
	{page: setupPage, section: "Set up the cluster", before: func(tb *testbed) { tb.installOnHost("workstation") },
		output: `(?s)10\.0\.0\.1:7300.*10\.0\.0\.2:7300.*10\.0\.0\.3:7300.*gpu-1 +ready .*gpu-2 +ready `},
	{page: upgradePage, section: "Upgrade the cluster", output: `state version \d`},
	{page: recoveryPage, section: "Back up the cluster"},
	{page: monitoringPage, section: "Prometheus metrics", output: `(?m)^llmos_server_applied_index [1-9]`},
	{page: setupPage, section: "Replace a failed server", before: func(tb *testbed) { tb.waitForVoters(); tb.destroyHost("10.0.0.3") }},
	{page: auditPage, section: "Search the audit log", output: `SubmitJob`},
	{page: auditPage, section: "Rotate the cluster's keys", output: `(?s)the ca key would be rotated.*rotating the gossip key.*FINGERPRINT`},
	{page: recoveryPage, section: "Recover from quorum loss", before: func(tb *testbed) { tb.destroyHost("10.0.0.1"); tb.destroyHost("10.0.0.4") }, output: `is now the cluster's only server`},
	{page: recoveryPage, section: "Restore from a backup", before: func(tb *testbed) { tb.destroyHost("10.0.0.2") }, output: `(?s)restored cluster .*scheduling has resumed`},
}

func (s step) contains(b manual.Block) bool { return b.Page == s.page && b.Section == s.section }

// runnableCodeBlocks returns the blocks of a page that this test runs.
func runnableCodeBlocks(page *manual.Page) []manual.Block {
	return slices.DeleteFunc(slices.Clone(page.Blocks), func(b manual.Block) bool { return !b.Has("host") || b.Has("test") })
}

// checkAllBlocksAreRunnable returns an error that explains what to add if the test cannot run every block, or if
// a step has no blocks.
func checkAllBlocksAreRunnable(all []manual.Block) error {
	for _, b := range all {
		if b.Language != "sh" || b.Attributes["host"] == "" {
			return fmt.Errorf("%s: start the block with ```sh host=10.0.0.1, and list the hosts that run it", b.Position())
		}
		if !slices.ContainsFunc(steps, func(s step) bool { return s.contains(b) }) {
			return fmt.Errorf("%s: no step runs the section %q. Add the section to steps in test/e2e/operate/page_test.go", b.Position(), b.Section)
		}
		for _, m := range pathPattern.FindAllStringSubmatch(b.Text, -1) {
			known := func(p string) bool { return strings.HasPrefix(m[1], p) }
			if !slices.ContainsFunc(hostPaths, known) && !slices.ContainsFunc(sharedPaths, known) {
				return fmt.Errorf("%s: the test hosts have no path %s. Add its directory to hostPaths in test/e2e/operate/testbed_test.go, or to sharedPaths if all hosts mount it", b.Position(), m[1])
			}
		}
	}
	for _, s := range steps {
		if !slices.ContainsFunc(all, s.contains) {
			return fmt.Errorf("%s has no commands under %q. Remove the section from steps in test/e2e/operate/page_test.go", s.page, s.section)
		}
	}
	return nil
}

// TestUnrunnableDocBlockErrorExplainsFix checks the error messages for blocks that the test cannot
// run.
func TestUnrunnableDocBlockErrorExplainsFix(t *testing.T) {
	for text, want := range map[string]string{
		"## Rotate keys\n\n```sh host=10.0.0.1\nllmos keys\n```\n":             `:4: no step runs the section "Rotate keys". Add the section to steps`,
		"## Set up the cluster\n\n```sh host=10.0.0.1\ncat /etc/passwd\n```\n": ":4: the test hosts have no path /etc/passwd. Add its directory to hostPaths",
		"## Set up the cluster\n\n```sh host 10.0.0.1\nllmos status\n```\n":    ":4: start the block with",
		"## Set up the cluster\n\n```yaml\nrule_files: []\n```\n":              "has no commands under",
	} {
		err := checkAllBlocksAreRunnable(runnableCodeBlocks(manual.Parse(setupPage, []byte(text))))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("checkAllBlocksAreRunnable() of %q returned %v, want %s", text, err, want)
		}
	}
}

// TestAdminGuideCommandsRunOnRealCluster runs the sections of the administration pages that are
// listed in steps. After each section, the cluster must run a new job, and the first task must
// never have been restarted.
func TestAdminGuideCommandsRunOnRealCluster(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	root, err := rig.Root()
	if err != nil {
		t.Fatal(err)
	}
	var all []manual.Block
	for _, name := range []string{setupPage, upgradePage, recoveryPage, monitoringPage, auditPage} {
		page, err := manual.Read(name)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, runnableCodeBlocks(page)...)
	}
	if err := checkAllBlocksAreRunnable(all); err != nil {
		t.Fatal(err)
	}
	tb := newTestbed(t, root)
	for _, s := range steps {
		if s.before != nil {
			s.before(tb)
		}
		output, last := "", ""
		for _, b := range all {
			if !s.contains(b) {
				continue
			}
			for _, last = range strings.Split(b.Attributes["host"], ",") {
				output += tb.host(last).runBlock(b)
			}
		}
		if !regexp.MustCompile(s.output).MatchString(output) {
			t.Errorf("%s: the output of the section %q does not match %s:\n%s", s.page, s.section, s.output, output)
		}
		tb.host(last).checkJobsRun(s.section)
	}
}
