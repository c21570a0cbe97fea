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
		{&pb.Upgrade{StateVersion: 5, StateVersionNext: 5, RaiseInMs: -1, WaitsFor: "gpu-1 is old", BlockingNodeCount: 1},
			"state version 5 until all agents are upgraded: gpu-1 is old"},
	} {
		if got := formatUpgradeStatus(c.u); got != c.want {
			t.Errorf("formatUpgradeStatus() = %q, want %q", got, c.want)
		}
	}
}

func TestOutdatedLeaderBlocksTheUpgrade(t *testing.T) {
	for _, c := range []struct {
		leader, follower uint32
		want             string
	}{
		{9, 9, ""},
		{9, 0, ""},
		{9, 10, "server a at a:7300 runs llmos old, which supports only state versions up to 9"},
	} {
		u := &pb.Upgrade{StateVersion: 9, StateVersionNext: 9}
		noteOutdatedLeader(u, []*pb.ServerStatus{
			{Id: "a", Addr: "a:7300", Version: "old", Leader: true, StateVersionKnown: c.leader},
			{Id: "b", StateVersionKnown: c.follower},
		})
		if u.WaitsFor != c.want {
			t.Errorf("with a follower at version %d, WaitsFor = %q, want %q", c.follower, u.WaitsFor, c.want)
		}
	}
}
