package transport

import (
	"testing"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

func TestGRPCCodecReplacesInvalidUTF8(t *testing.T) {
	for _, build := range []func(string) proto.Message{
		func(s string) proto.Message {
			return &pb.AgentMessage{Message: &pb.AgentMessage_Telemetry{Telemetry: &pb.Telemetry{Progress: []*pb.Progress{{Values: map[string]float64{s: 1, "loss": 2}}}}}}
		},
		func(s string) proto.Message {
			return &pb.RoleSpec{Command: []string{"é", s}, Env: map[string]string{"A": s}}
		},
		func(s string) proto.Message { return &pb.LogChunk{Note: s, Data: []byte("\xff")} },
	} {
		codec, sent := newUTF8Codec(), build("a\xffb")
		data, err := codec.Marshal(sent)
		if err != nil {
			t.Fatal(err)
		}
		got := sent.ProtoReflect().New().Interface()
		if err := codec.Unmarshal(data, got); err != nil || !proto.Equal(got, build("a\ufffdb")) {
			t.Errorf("the message after a codec round trip = %v, %v, want invalid UTF-8 replaced by U+FFFD", got, err)
		}
		if !proto.Equal(sent, build("a\xffb")) {
			t.Errorf("Marshal() changed the caller's message to %v, want it unmodified", sent)
		}
	}
}
