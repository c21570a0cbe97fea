package cli

import (
	"strings"

	pb "llmos/proto/llmos/v1"
)

// checkSaveIsPrivate rejects --save if concurrent runs would write to the same working directory.
// Call it after PrepareJobs, which clears the working directory of a role with uploaded code.
func (s *specFlags) checkSaveIsPrivate(specs []*pb.JobSpec) error {
	if len(s.outputs) == 0 {
		return nil
	}
	for _, spec := range specs {
		if !hasConcurrentRuns(spec.Array) {
			continue
		}
		for _, role := range spec.Roles {
			isShared := role.Workdir != "" && role.Image == ""
			if isShared && len(role.Outputs) > 0 {
				return invalidInputf("--save could store the files of the wrong run, because all runs share the working directory %s", role.Workdir).
					Hint("to give each run its own directory, use --code upload")
			}
		}
	}
	return nil
}

func hasConcurrentRuns(array *pb.ArraySpec) bool {
	hasSeveralRuns := array.GetCount() > 1 || strings.ContainsAny(array.GetIndices(), ",-")
	return hasSeveralRuns && array.GetParallel() != 1
}
