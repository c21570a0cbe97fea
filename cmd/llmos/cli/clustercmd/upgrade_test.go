package clustercmd

import (
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
)

func TestUpgradeStatusDescribesStateVersion(t *testing.T) {
	for _, c := range []struct {
		u    *pb.Upgrade
		want string
	}{
		{&pb.Upgrade{StateVersion: 6, StateVersionNext: 6, RaiseInMs: -1}, "state version 6, the newest version that the servers support"},
		{&pb.Upgrade{StateVersion: 5, StateVersionNext: 6, RaiseInMs: (23*time.Hour + 40*time.Minute).Milliseconds()},
			"state version 5; all servers support version 6, and the upgrade will be finalized in 23h40m; to finalize it now, run: llmos upgrade finish"},
		{&pb.Upgrade{StateVersion: 5, StateVersionNext: 6, RaiseInMs: -1, Held: true},
			"state version 5; all servers support version 6, but the upgrade is on hold; to finalize the upgrade, run: llmos upgrade finish"},
		{&pb.Upgrade{StateVersion: 5, StateVersionNext: 5, RaiseInMs: -1, WaitsFor: "server b is away"},
			"state version 5 until all servers are upgraded: server b is away"},
	} {
		if got := formatUpgradeStatus(c.u); got != c.want {
			t.Errorf("formatUpgradeStatus() = %q, want %q", got, c.want)
		}
	}
}
