package exec

import (
	"fmt"
	"io"
	"net/netip"
	"strings"
	"testing"

	"llmos/test/harness/wait"
)

// TestAllowedHostsChangeWhileTaskRuns checks that a task gains and loses peers, and that its processes
// get the hosts of the next attempt. Connecting a UDP socket sends no packets.
func TestAllowedHostsChangeWhileTaskRuns(t *testing.T) {
	d := newTestDriver(t)
	if !d.CanRestrictEgress() {
		t.Skip("this host cannot restrict the network access of tasks")
	}
	dir := newTaskDir(t, d)
	host := func(n string) []netip.AddrPort {
		return []netip.AddrPort{netip.MustParseAddrPort("192.0.2." + n + ":0")}
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	const probe = `for n in 1 2 3 4; do (exec 3<>/dev/udp/192.0.2.$n/9) 2>&1 | grep -q "not permitted" || printf $n; done; echo`
	waitForAllowed := func(want string) {
		t.Helper()
		wait.NoError(t, func() error {
			out, err := io.ReadAll(startExec(t, dir, ExecRequest{Command: []string{"bash", "-c", probe}}).Stdout)
			if got := strings.TrimSpace(string(out)); err != nil || got != want {
				return fmt.Errorf("the task reaches the hosts %q (error %v), want %q", got, err, want)
			}
			return nil
		})
	}
	spec := shellSpec(dir, "")
	spec.Command = []string{"bash", "-c", probe + "; sleep 600"}
	spec.AllowedHosts = host("1")
	must(SetPeerHosts(dir, host("2")))
	h := mustStartTask(t, d, dir, spec)
	waitForLog(t, dir, "12\n")

	must(SetPeerHosts(dir, host("3")))
	h.ReloadAllowedHosts()
	waitForAllowed("13")

	h.Detach() // as in a restart of the agent
	h, err := d.AdoptTask(t.Context(), dir)
	must(err)
	defer h.Detach()
	must(SetPeerHosts(dir, nil))
	h.ReloadAllowedHosts()
	waitForAllowed("1")

	must(SetAttemptHosts(dir, host("4")))
	h.ContinueAsTask(t.TempDir())
	waitForAllowed("4")
	h.Kill()
	waitForTaskExit(t, h)
}
