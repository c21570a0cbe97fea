package runcmd

import (
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

func TestUpdateFlagsBuildJobUpdateRequest(t *testing.T) {
	for _, c := range []struct {
		terms updateFlags
		given []string
		want  *pb.JobChange
		wrong string
	}{
		{updateFlags{priority: "high"}, []string{"priority"}, &pb.JobChange{Priority: proto.Int32(75)}, ""},
		{updateFlags{timeLimit: "2h", deadline: clearFlagValue}, []string{"time-limit", "deadline"}, &pb.JobChange{TimeLimitMs: proto.Int64(7_200_000), DeadlineMs: proto.Int64(0)}, ""},
		{updateFlags{deadline: "2026-12-01T08:00"}, []string{"deadline"}, &pb.JobChange{DeadlineMs: proto.Int64(time.Date(2026, 12, 1, 8, 0, 0, 0, time.UTC).UnixMilli())}, ""},
		{updateFlags{after: []string{"prep:any", "data"}}, []string{"after"},
			&pb.JobChange{After: &pb.Dependencies{After: []*pb.Dependency{{Job: "prep", Kind: pb.DependencyKind_DEPENDENCY_KIND_ANY}, {Job: "data", Kind: pb.DependencyKind_DEPENDENCY_KIND_OK}}}}, ""},
		{updateFlags{after: []string{clearFlagValue}, release: true, first: true}, []string{"after"}, &pb.JobChange{After: &pb.Dependencies{}, Held: proto.Bool(false), First: true}, ""},
		{updateFlags{}, nil, nil, "no change was specified"},
		{updateFlags{hold: true, release: true}, nil, nil, "--hold: a job cannot be held and released at the same time"},
		{updateFlags{timeLimit: "soon"}, []string{"time-limit"}, nil, `--time-limit: invalid duration "soon"`},
	} {
		got, err := c.terms.buildJobChange(func(name string) bool { return slices.Contains(c.given, name) }, time.UTC)
		reported := ""
		if err != nil {
			reported, _, _ = strings.Cut(err.Error(), " (hint")
		}
		if reported != c.wrong || !proto.Equal(got, c.want) {
			t.Errorf("the update flags %+v built %v with the error %q, want %v with %q", c.terms, got, reported, c.want, c.wrong)
		}
	}
}
