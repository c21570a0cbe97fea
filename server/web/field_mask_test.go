package web

import (
	"encoding/json"
	"reflect"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

func sampleNodeList() *pb.ListNodesResponse {
	return &pb.ListNodesResponse{Index: 1 << 60, Nodes: []*pb.NodeView{
		{Tasks: 2, Node: &pb.Node{Name: `<b>"\ ` + "\u202e\n", State: 99, CpuMilli: 5, KeySha256: []byte{1, 255}, Labels: map[string]string{"b": "2", "a": "1"},
			Devices: []*pb.Device{{Id: "d", Health: pb.DeviceHealth_DEVICE_HEALTH_OK, Index: -3}}}},
		{Sample: &pb.NodeSample{}},
	}}
}

func TestResponseWithoutFieldMaskMatchesProtojson(t *testing.T) {
	rank := int32(0)
	for _, m := range []proto.Message{sampleNodeList(), &pb.GetSeriesRequest{}, &pb.GetSeriesRequest{Rank: &rank}, &pb.GetSeriesResponse{Series: []*pb.Series{{AtS: []float64{0.1, 1e300}}}},
		&pb.ServerMessage{Message: &pb.ServerMessage_Welcome{}}, &pb.JobView{Job: &pb.Job{Spec: &pb.JobSpec{Roles: []*pb.RoleSpec{{Env: map[string]string{"A": "é"}}}}}}} {
		want, err := protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true}.Marshal(m)
		if err != nil {
			t.Fatal(err)
		}
		got := fullFieldMask(m.ProtoReflect().Descriptor()).marshalMessage(m.ProtoReflect())
		var a, b any
		if err := json.Unmarshal(got, &a); err != nil {
			t.Fatalf("marshalMessage() returned invalid JSON: %v: %s", err, got)
		}
		if err := json.Unmarshal(want, &b); err != nil {
			t.Fatal(err)
		}
		if !reflect.DeepEqual(a, b) {
			t.Errorf("marshalMessage() = %s\nwant the protojson result %s", got, want)
		}
	}
}

func TestFieldMaskSelectsFieldsAndRejectsUnknown(t *testing.T) {
	for _, c := range []struct{ fields, want string }{
		{"nodes.tasks,nodes.node.devices.id, index", `{"nodes":[{"node":{"devices":[{"id":"d"}]},"tasks":2},{"node":null,"tasks":0}],"index":"1152921504606846976"}`},
		{"nodes.node.labels", `{"nodes":[{"node":{"labels":{"a":"1","b":"2"}}},{"node":null}]}`},
		{"nodes.node.devices.id,nodes.node.devices,more", `{"nodes":[{"node":{"devices":[{"id":"d","kind":"","vendor":"","model":"","memory_bytes":"0","health":"DEVICE_HEALTH_OK","reason":"","index":-3,`},
		{"nodes.nam", `fields: NodeView has no field "nam" (hint: the valid fields are node, account, tasks, sample, allocations, events, to_copy, join_token_id, ephemeral, remove_after_ms, kept_reason, sandbox_problem, removal_loss)`},
		{"nodes.node.nme", `fields: Node has no field "nme" (hint: did you mean name?)`},
		{"index.x", `fields: field index has no subfields (hint: specify the field without a subfield)`},
		{"nodes.", `fields: NodeView has no field "" (hint: the valid fields are node, account, tasks, sample, allocations, events, to_copy, join_token_id, ephemeral, remove_after_ms, kept_reason, sandbox_problem, removal_loss)`},
	} {
		got := ""
		f, err := parseFieldMask(c.fields, (&pb.ListNodesResponse{}).ProtoReflect().Descriptor())
		if err != nil {
			got = err.Error()
		} else {
			got = string(f.marshalMessage(sampleNodeList().ProtoReflect()))
		}
		if got != c.want && (len(c.want) > len(got) || got[:len(c.want)] != c.want) {
			t.Errorf("the field mask %q produced\n%s\nwant %s", c.fields, got, c.want)
		}
	}
}
