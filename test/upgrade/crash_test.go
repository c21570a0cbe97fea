package upgrade

import (
	"strings"
	"testing"

	"llmos/test/harness/releases"
	"llmos/test/harness/rig"
)

// releasedCrash is the stack frame of a known nil pointer panic in the first release. Its leader
// panics when an agent disconnects while another agent is fetching a replica that is no longer
// needed. The bug is independent of the upgrade and cannot be fixed in the released binary.
// server/controller/testdata/chain.txt covers the same case for the current code.
const releasedCrash = "llmos/server/controller.(*Controller).bases("

// waitForClusterReady waits until the whole cluster is ready. A server that hit releasedCrash is restarted,
// as systemd would do, and the upgrade must tolerate that. Any other exit is an error.
func (r *rollingUpgrade) waitForClusterReady() error {
	for {
		err := r.c.WaitReady(r.ctx)
		crashed := r.findCrashedServer()
		if err == nil || crashed == nil {
			return err
		}
		r.t.Logf("restarting %s, which exited with the first release's known crash", crashed.Name)
		if err := crashed.Start(); err != nil {
			return err
		}
	}
}

// findCrashedServer returns a server of the first release that exited with releasedCrash, or nil if
// there is none.
func (r *rollingUpgrade) findCrashedServer() *rig.Process {
	for _, p := range r.c.Servers {
		if r.base == releases.First() && p.Pid() == 0 && !r.upgraded[p] && endsInReleasedCrash(p.LogTail()) {
			return p
		}
	}
	return nil
}

// endsInReleasedCrash reports whether a log ends with a panic whose innermost frame is
// releasedCrash.
func endsInReleasedCrash(log string) bool {
	const running = " [running]:\n"
	at := strings.LastIndex(log, running)
	return at >= 0 && strings.HasPrefix(log[at+len(running):], releasedCrash) && !strings.Contains(log[at:], " level=")
}

func TestOnlyKnownPanicOfFirstReleaseIsIgnored(t *testing.T) {
	const (
		begins = "panic: runtime error: invalid memory address or nil pointer dereference\n\ngoroutine 45 [running]:\n"
		known  = releasedCrash + "0x36b1783c9808)\n\tllmos/server/controller/transfers.go:154 +0x83\n"
		other  = "llmos/fsm/state.(*State).Job(0x0)\n\tllmos/fsm/state/job.go:12 +0x20\n"
	)
	for name, c := range map[string]struct {
		log  string
		want bool
	}{
		"the crash":           {begins + known, true},
		"no panic":            {"time=now level=ERROR msg=\"the disk is full\"\n", false},
		"another panic":       {begins + other, false},
		"one further in":      {begins + other + known, false},
		"another after it":    {begins + known + begins + other, false},
		"a later start's end": {begins + known + "time=now level=ERROR msg=\"the disk is full\"\n", false},
	} {
		if got := endsInReleasedCrash(c.log); got != c.want {
			t.Errorf("%s: endsInReleasedCrash() returned %t, want %t", name, got, c.want)
		}
	}
}
