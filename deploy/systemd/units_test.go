package systemd

import (
	"strings"
	"testing"
)

// A server reports readiness only when it knows a leader. With a start timeout, systemd would keep
// restarting a server that waits for a quorum.
func TestServerUnitHasNoStartTimeout(t *testing.T) {
	unit, err := Units.ReadFile("llmos-server.service")
	if err != nil {
		t.Fatal(err)
	}
	if _, service, _ := strings.Cut(string(unit), "[Service]"); !strings.Contains(service, "\nTimeoutStartSec=infinity\n") {
		t.Errorf("the unit does not disable the start timeout:\n%s", unit)
	}
}
