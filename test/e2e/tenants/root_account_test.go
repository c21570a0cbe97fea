package tenants

import (
	"slices"
	"strings"
	"testing"
)

func TestSecurityCheckReportsUsersMappedToRoot(t *testing.T) {
	skipUnlessSlowAndRoot(t)
	c := startCluster(t, clusterOptions{})
	check := func(want ...string) (fixes []string) {
		t.Helper()
		var got []string
		gaps, ok := c.securityGaps()
		for _, f := range gaps {
			if f.Id == "user-mapped-to-root" {
				got, fixes = f.Objects, f.Commands
			}
		}
		if !ok || !slices.Equal(got, want) {
			t.Fatalf("llmos security check reports %q as mapped to root, want %q", got, want)
		}
		return fixes
	}
	c.addUser("ann", "admin", "/")
	c.addUser("otto", "operator", "/")
	for user, account := range map[string]string{"ann": "root", "bea": "root", "olga": "0", "otto": "000", "rita": "+0", "vera": "1000"} {
		c.mustRunCLI(nil, "user", "account", user, account)
	}
	for _, fix := range check("bea", "olga", "otto", "rita") {
		c.mustRunCLI(nil, strings.Fields(fix)[1:]...)
	}
	check()
}

func TestSbatchSuggestsOnlyUnprivilegedAccounts(t *testing.T) {
	c := startSlurmCluster(t)
	const rootHint = "submit the job from an unprivileged Unix account, or add --uid=ACCOUNT with an account that you may use, such as the nodes' default user"
	for account, hint := range map[string]string{"root": rootHint, "0": rootHint, "daemon": "ask an administrator to run: llmos user account NAME daemon"} {
		want := `sbatch: error: Batch job submission failed: the job would run as the node's default user instead of your Unix account "` + account + `" (hint: ` + hint + ")"
		got, err := c.runCLI(c.users["rita"], "sbatch", "-p", "red", "--uid="+account, "--wrap", "true")
		if err == nil || got != want {
			t.Errorf("sbatch as %s printed %q and returned %v, want a failure with %q", account, got, err, want)
		}
	}
}
