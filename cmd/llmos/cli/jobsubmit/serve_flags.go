package jobsubmit

import (
	"github.com/spf13/pflag"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

// serviceSpecFlags holds the service-specific flags of `llmos serve`. The flags override a job
// file.
type serviceSpecFlags struct {
	replicas string
	models   []string
	health   string
	engine   string
}

// AddServiceSpecFlags registers the service-specific flags in f.
func AddServiceSpecFlags(f *pflag.FlagSet) *serviceSpecFlags {
	s := &serviceSpecFlags{}
	f.StringVar(&s.replicas, "replicas", "", "run `N` replicas; to autoscale, pass a range such as 1..8; a range that starts at 0 lets an idle service scale to zero (default: 1, or the current count on an update)")
	f.StringSliceVar(&s.models, "model", nil, "let OpenAI clients select this service with the model name `NAME` (repeatable; default: the service name)")
	f.StringVar(&s.health, "health", "", "check replica readiness with HTTP requests to `PATH`, such as /health (default: the inference engine's health path, otherwise check that the port is open)")
	f.StringVar(&s.engine, "engine", "", "inference `ENGINE` that the command runs: vllm, sglang, llama.cpp, tgi, triton or none (default: detected from the command)")
	return s
}

// applyToSpec applies the flags that the user set to a service spec.
func (s *serviceSpecFlags) applyToSpec(set interface{ Changed(name string) bool }, spec *pb.JobSpec) (errs jobspec.ErrorList) {
	if spec.Kind != pb.JobKind_JOB_KIND_SERVICE {
		return nil
	}
	if spec.Service == nil {
		spec.Service = &pb.ServiceSpec{}
	}
	v := spec.Service
	if set.Changed("replicas") {
		low, high, err := jobspec.ParseReplicas(s.replicas)
		if err != nil {
			errs = append(errs, fault.From(err).At("service.replicas", 0))
		}
		v.ReplicasMin, v.ReplicasMax = low, high
	}
	if set.Changed("model") {
		v.Models = s.models
	}
	if set.Changed("health") {
		if v.Readiness == nil {
			v.Readiness = &pb.Probe{}
		}
		// The path replaces the kind of check. The probe keeps its port and timing.
		v.Readiness.HttpPath = s.health
		v.Readiness.Tcp = false
		v.Readiness.Command = nil
	}
	if set.Changed("engine") {
		v.Engine = s.engine
	}
	return errs
}
