package taskenv

import (
	"os"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// enterNetworkNamespace moves the test's goroutine to a new network namespace. The thread stays
// locked, so it ends with the test.
func enterNetworkNamespace(t *testing.T) {
	t.Helper()
	runtime.LockOSThread()
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		t.Skipf("cannot create a network namespace: %v", err)
	}
}

func TestTaskPortsInEphemeralRangeAreReserved(t *testing.T) {
	for _, c := range []struct{ name, ephemeral, before, added, after, err string }{
		{name: "default range", ephemeral: "32768 60999"},
		{name: "wide range", ephemeral: "1024 65535", before: "8080,20000-20005", added: "20000-29999,61000-65535", after: "8080,20000-29999,61000-65535"},
		{name: "partial overlap", ephemeral: "25000 60999", added: "25000-29999", after: "25000-29999"},
		{name: "already reserved", ephemeral: "1024 65535", before: "19000-30000,61000-65535", after: "19000-30000,61000-65535"},
		{name: "too few ports left", ephemeral: "20000 32000", err: "reserving ports 20000-29999 would leave fewer than half of the ephemeral ports 20000-32000"},
	} {
		t.Run(c.name, func(t *testing.T) {
			enterNetworkNamespace(t)
			for file, text := range map[string]string{ephemeralPortsFile: c.ephemeral, reservedPortsFile: c.before} {
				if err := os.WriteFile(file, []byte(text+"\n"), 0o644); err != nil {
					t.Skipf("cannot change the namespace's settings: %v", err)
				}
			}
			added, err := ReserveTaskPorts(20000, 29999)
			if added != c.added || (err == nil) != (c.err == "") || err != nil && err.Error() != c.err {
				t.Errorf("ReserveTaskPorts() = %q, %v; want %q, %q", added, err, c.added, c.err)
			}
			if after, err := os.ReadFile(reservedPortsFile); err != nil || strings.TrimSpace(string(after)) != c.after {
				t.Errorf("the reserved ports are %q (%v), want %q", after, err, c.after)
			}
		})
	}
}
