package jobspec

import (
	"slices"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// This file recognizes the jobs that the CLI submits to prepare a user's job. It relies only on
// properties that the jobs of earlier releases also have.

// EngineProbeName is the generated name of a job that looks for an inference engine.
const EngineProbeName = "find-engine"

// IsEngineProbe reports whether spec describes a job that looks for an inference engine.
func IsEngineProbe(spec *pb.JobSpec) bool { return spec.GetGenerateName() == EngineProbeName }

// IsEnvironmentBuild reports whether spec describes a job that builds an environment.
func IsEnvironmentBuild(spec *pb.JobSpec) bool {
	isEnvironment := func(out *pb.OutputSpec) bool { return out.GetPath() == taskconventions.EnvironmentDir }
	return len(spec.GetRoles()) == 1 && slices.ContainsFunc(spec.Roles[0].Outputs, isEnvironment)
}
