package reconcile

import (
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
)

func TestPlanKeepsProcessesForReuseByNextAttempt(t *testing.T) {
	listens := func(o *ObservedTask) { o.Parkable = true }
	called := func(o *ObservedTask) { o.ParkRequestedAt = startTime }
	parked := func(o *ObservedTask) { o.Parked = true }
	spareOf := func(job string) func(*ObservedTask) {
		return func(o *ObservedTask) { o.Parked, o.Assignment.SpareOf = true, job }
	}
	const older = "task a.e1.r0 of an earlier attempt has not exited yet"
	for _, c := range []struct {
		name       string
		want, seen []string
		as         func(*ObservedTask)
		forget     string
		at         time.Duration
		get, from  string
	}{
		{name: "who listens is called back", want: []string{"a.e1.r0 park"}, seen: []string{"running a.e1.r0"}, as: listens, get: "recall a.e1.r0"},
		{name: "who does not is stopped", want: []string{"a.e1.r0 park"}, seen: []string{"running a.e1.r0"}, as: func(*ObservedTask) {}, get: "stop a.e1.r0"},
		{name: "without room nobody parks", want: []string{"a.e1.r0 stop"}, seen: []string{"running a.e1.r0"}, as: listens, get: "stop a.e1.r0"},
		{name: "it has its time", want: []string{"a.e1.r0 park"}, seen: []string{"running a.e1.r0"}, as: called, at: ParkTimeout - 1},
		{name: "and no more", want: []string{"a.e1.r0 park"}, seen: []string{"running a.e1.r0"}, as: called, at: ParkTimeout, get: "stop a.e1.r0"},
		{name: "it waits, though no set names it", seen: []string{"ended a.e1.r0"}, as: parked},
		{name: "until it may be forgotten", seen: []string{"ended a.e1.r0"}, as: parked, forget: "a.e1.r0", get: "dismiss a.e1.r0"},
		{name: "or no server is heard", seen: []string{"ended a.e1.r0"}, as: parked, at: GangHoldTimeout, get: "dismiss a.e1.r0"},
		{name: "the next attempt gets it", want: []string{"a.e2.r0 keep dev=g1"}, seen: []string{"ended a.e1.r0 dev=g1"}, as: parked, forget: "a.e1.r0",
			get: "start a.e2.r0", from: "a.e1.r0"},
		{name: "beside a rank that is new", want: []string{"a.e2.r0 keep dev=g2", "a.e2.r1 keep dev=g1"}, seen: []string{"ended a.e1.r0 dev=g1"}, as: parked,
			get: "start a.e2.r0\nstart a.e2.r1", from: "a.e1.r0"},
		{name: "a compact assignment waits for its list", want: []string{"a.e2.r0 keep compact run=new"}, seen: []string{"ended a.e1.r0"}, as: parked, forget: "a.e1.r0",
			get: "wait a.e2.r0: the list of the gang's ranks and checkpoint parts has not arrived yet"},
		{name: "not on another device", want: []string{"a.e2.r0 keep dev=g2"}, seen: []string{"ended a.e1.r0 dev=g1"}, as: parked,
			get: "dismiss a.e1.r0\nwait a.e2.r0: " + older},
		{name: "not as another program", want: []string{"a.e2.r0 keep run=new"}, seen: []string{"ended a.e1.r0 run=old"}, as: parked,
			get: "dismiss a.e1.r0\nwait a.e2.r0: " + older},
		{name: "not after an error of its device", want: []string{"a.e2.r0 keep"}, seen: []string{"ended a.e1.r0"}, as: func(o *ObservedTask) { o.Parked, o.NotReusable = true, true },
			get: "dismiss a.e1.r0\nwait a.e2.r0: " + older},
		{name: "a gang gets its spare", want: []string{"b.e1.r2 keep dev=g1"}, seen: []string{"ended a.e1.r0 dev=g1"}, as: spareOf("b"), get: "start b.e1.r2", from: "a.e1.r0"},
		{name: "which waits beside the rank that has failed", want: []string{"b.e1.r2 keep dev=g2"}, seen: []string{"ended a.e1.r0 dev=g1", "ended b.e1.r2 dev=g2"},
			as: func(o *ObservedTask) {
				if o.Assignment.Task.JobId == "a" {
					spareOf("b")(o)
				}
			}},
		{name: "and no other's", want: []string{"b.e1.r2 keep dev=g1"}, seen: []string{"ended a.e1.r0 dev=g1"}, as: spareOf("c"),
			get: "wait b.e1.r2: task a.e1.r0 is still using device g1"},
		{name: "another job waits until it has gone", want: []string{"b.e1.r0 keep dev=g1"}, seen: []string{"ended a.e1.r0 dev=g1"}, as: parked, forget: "a.e1.r0",
			get: "dismiss a.e1.r0\nwait b.e1.r0: task a.e1.r0 is still using device g1"},
	} {
		t.Run(c.name, func(t *testing.T) {
			desired := DesiredState{Complete: true, Forget: map[string]bool{c.forget: true}, LastServerContact: startTime}
			for _, text := range c.want {
				desired.Assignments = append(desired.Assignments, parseAssignment(text))
			}
			var seen []ObservedTask
			for _, text := range c.seen {
				o := parseObservedTask(text)
				c.as(&o)
				seen = append(seen, o)
			}
			result := Plan(desired, seen, startTime.Add(c.at))
			var from []string
			for _, a := range result.Actions {
				from = append(from, a.ReuseFrom)
			}
			if got := formatPlan(result); got != c.get || strings.Join(from, "") != c.from {
				t.Errorf("Plan() returned\n%s\nreusing %q, want\n%s\nreusing %q", got, from, c.get, c.from)
			}
		})
	}
}

// TestReuseOnOtherHostsNeedsChangeableAllowlist checks the reuse of processes with a network policy by
// an attempt that runs on other hosts. Only a task that started with peer hosts can change its list.
func TestReuseOnOtherHostsNeedsChangeableAllowlist(t *testing.T) {
	some, others := &pb.PeerHosts{Hosts: []string{"10.0.0.8"}}, &pb.PeerHosts{Hosts: []string{"10.0.0.9"}}
	for _, c := range []struct {
		old, next *pb.PeerHosts
		want      string
	}{{some, others, ""}, {nil, others, "command or settings"}, {some, nil, "command or settings"}, {nil, nil, "command or settings"}} {
		old := &pb.Assignment{Network: pb.NetworkReach_NETWORK_REACH_NONE, Reachable: []string{"10.0.0.1"}, PeerHosts: c.old}
		next := &pb.Assignment{Network: old.Network, Reachable: []string{"10.0.0.1", "10.0.0.2"}, PeerHosts: c.next, Keep: true}
		if got := reuseMismatch(old, next); got != c.want {
			t.Errorf("reuseMismatch() with the peer hosts %v and %v = %q, want %q", c.old, c.next, got, c.want)
		}
	}
}
