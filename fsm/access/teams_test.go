package access

import (
	"testing"

	"google.golang.org/protobuf/encoding/prototext"

	pb "llmos/proto/llmos/v1"
)

func TestHasSeveralTeams(t *testing.T) {
	const red = `grants {to: ["ann", "bob"], role: ACCESS_ROLE_MEMBER, queue: "red/a"} `
	for other, want := range map[string]bool{
		``: false,
		`grants {to: "cy", role: ACCESS_ROLE_MEMBER, queue: "red/b"}`:          false,
		`grants {to: ["bob", "ann"], role: ACCESS_ROLE_MEMBER, queue: "blue"}`: false,
		`grants {to: "cy", role: ACCESS_ROLE_VIEWER, queue: "blue"}`:           false,
		`grants {to: "cy", role: ACCESS_ROLE_OPERATOR, queue: "/"}`:            false,
		`grants {to: "ann", role: ACCESS_ROLE_MEMBER, queue: "blue"}`:          true,
		`grants {to: "cy", role: ACCESS_ROLE_OPERATOR, queue: "blue/x"}`:       true,
		`grants {to: "group:ml", role: ACCESS_ROLE_MEMBER, queue: "blue"}`:     true,
		`grants {to: "cy", role: ACCESS_ROLE_MEMBER, queue: "/"}`:              true,
	} {
		policy := &pb.AccessPolicy{}
		if err := prototext.Unmarshal([]byte(red+other), policy); err != nil {
			t.Fatal(err)
		}
		if got := HasSeveralTeams(policy); got != want {
			t.Errorf("HasSeveralTeams(%s) = %v, want %v", red+other, got, want)
		}
	}
}
