package api

import (
	"fmt"
	"strings"
	"testing"

	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

// TestSubmitAcceptsSpecAtSizeLimitButNotAbove checks that job validation and the state machine
// agree on size limits. Both must accept a job at each limit, and validation must reject a job that
// exceeds the limit by one.
func TestSubmitAcceptsSpecAtSizeLimitButNotAbove(t *testing.T) {
	words := func(n int) (out []string) {
		for i := range n {
			out = append(out, fmt.Sprintf("w%d", i))
		}
		return out
	}
	nested := func(depth int) *pb.Expr {
		e := &pb.Expr{Expr: &pb.Expr_Match{Match: &pb.ExprMatch{Key: "rack"}}}
		for range depth - 1 {
			e = &pb.Expr{Expr: &pb.Expr_Not{Not: e}}
		}
		return e
	}
	service := func(s *pb.JobSpec, v *pb.ServiceSpec) {
		v.ReplicasMin, v.ReplicasMax = 1, max(v.ReplicasMax, 1)
		s.Kind, s.Service, s.Roles[0].Ports = pb.JobKind_JOB_KIND_SERVICE, v, []string{"http"}
	}
	for name, c := range map[string]struct {
		limit int
		set   func(s *pb.JobSpec, n int)
	}{
		"tasks":   {limits.Tasks, func(s *pb.JobSpec, n int) { s.Roles[0].Count = int32(n) }},
		"retries": {limits.Retries, func(s *pb.JobSpec, n int) { s.Retries = int32(n) }},
		"ports":   {limits.Ports, func(s *pb.JobSpec, n int) { s.Roles[0].Ports = words(n) }},
		"roles": {limits.Roles, func(s *pb.JobSpec, n int) {
			s.Roles = nil
			for _, role := range words(n) {
				s.Roles = append(s.Roles, &pb.RoleSpec{Name: role, Count: 1, Command: []string{"true"}})
			}
		}},
		"models of devices": {limits.DeviceModels, func(s *pb.JobSpec, n int) {
			s.Roles[0].Resources = &pb.Resources{Gpus: 1, GpuModels: words(n)}
		}},
		"neighbours":           {limits.AffinityNames, func(s *pb.JobSpec, n int) { s.Placement = &pb.PlacementSpec{Apart: words(n)} }},
		"depth of a condition": {limits.ConditionDepth, func(s *pb.JobSpec, n int) { s.Placement = &pb.PlacementSpec{Where: nested(n)} }},
		"copies":               {limits.ArraySize, func(s *pb.JobSpec, n int) { s.Array = &pb.ArraySpec{Count: int32(n)} }},
		"replicas":             {limits.Replicas, func(s *pb.JobSpec, n int) { service(s, &pb.ServiceSpec{ReplicasMax: int32(n)}) }},
		"served models":        {limits.ServedModels, func(s *pb.JobSpec, n int) { service(s, &pb.ServiceSpec{Models: words(n)}) }},
		"bytes of a served model": {limits.IDBytes, func(s *pb.JobSpec, n int) {
			service(s, &pb.ServiceSpec{Models: []string{strings.Repeat("m", n)}})
		}},
		"tries of a probe": {limits.ProbeThreshold, func(s *pb.JobSpec, n int) {
			service(s, &pb.ServiceSpec{Readiness: &pb.Probe{Tcp: true, Failures: int32(n)}})
		}},
	} {
		t.Run(name, func(t *testing.T) {
			r := newFakeCluster(t)
			api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
			spec := simpleSpec("most", 1)
			c.set(spec, c.limit)
			if _, err := api.SubmitJob(testContext(t), &pb.SubmitJobRequest{Spec: spec}); err != nil {
				t.Errorf("SubmitJob() with a spec at the size limit of %d failed: %v", c.limit, err)
			}
			c.set(spec, c.limit+1)
			if jobspec.Validate(spec) == nil {
				t.Errorf("Validate() accepted a spec of size %d, want an error above the limit", c.limit+1)
			}
		})
	}
}
