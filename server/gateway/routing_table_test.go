package gateway

import (
	"slices"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestModelNameUsedByTwoServicesRoutesToOriginalOwner(t *testing.T) {
	conflicts := []*pb.NameConflict{{Name: "assistant", Model: true, Queue: "blue"}, {Name: "chat", Queue: "blue"}}
	red := &pb.ServiceRoute{JobId: "chat-1", Name: "chat", Queue: "red", Models: []string{"assistant", "other"}, SubmittedMs: 1, Conflicts: conflicts}
	impostor := &pb.ServiceRoute{JobId: "chat-2-1", Name: "chat-2", Queue: "red", Models: []string{"third"}, SubmittedMs: 1}
	blue := &pb.ServiceRoute{JobId: "chat-2", Name: "chat", Queue: "blue", Models: []string{"assistant"}, SubmittedMs: 2}
	tableOf := func(routes ...*pb.ServiceRoute) *routingTable {
		table := newRoutingTable(1)
		for _, r := range routes {
			table.addRoute(&route{ServiceRoute: r})
		}
		return table
	}
	keyFor := func(queue string) caller { return caller{key: &accessKey{AccessKey: &pb.AccessKey{Queue: queue}}} }
	both, withoutBlue := tableOf(red, impostor, blue), tableOf(red)
	for name, test := range map[string]struct {
		got  *route
		want *pb.ServiceRoute
	}{
		"model, key for all queues":   {both.routeForModel("assistant", keyFor("")), blue},
		"model, key for red":          {both.routeForModel("assistant", keyFor("red")), red},
		"model without a conflict":    {both.routeForModel("other", keyFor("")), red},
		"service, key for all queues": {both.routeForService("chat", keyFor("")), blue},
		"service ID":                  {both.routeForService("chat-1", keyFor("")), red},
		"service named like an ID":    {both.routeForService("chat-2", keyFor("")), blue},
	} {
		if test.got == nil || test.got.ServiceRoute != test.want {
			t.Errorf("%s: the selected route is %v, want service %s", name, test.got, test.want.JobId)
		}
	}
	if got := withoutBlue.routeForModel("assistant", keyFor("")); got != nil {
		t.Errorf("routeForModel(assistant) while its owner's service is stopped = %s, want no route", got.JobId)
	}
	if got := withoutBlue.modelNames(keyFor("")); !slices.Equal(got, []string{"other"}) {
		t.Errorf("modelNames() = %q, want [other]", got)
	}
}
