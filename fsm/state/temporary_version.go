package state

import pb "llmos/proto/llmos/v1"

// UseResolutionMS is how often the last use of a temporary artifact version is recorded. Each change
// of a version makes the leader plan the replication of all artifacts again.
const UseResolutionMS = 3600 * 1000

// IsVersionExpired reports whether a temporary artifact version has been unused for longer than its
// retention period.
func IsVersionExpired(v *pb.ArtifactVersion, nowMS int64) bool {
	return v.GetKeepMs() > 0 && nowMS-v.UsedMs-UseResolutionMS > v.KeepMs
}

// IsFromBestRun reports whether a version is from the best run of a sweep that is not archived. Such
// a version does not expire, because a job can still depend on the sweep.
func IsFromBestRun(r TaskReader, v *pb.ArtifactVersion) bool {
	return v.GetArray() != "" && r.Job(v.Array).GetBestRun().GetJobId() == v.JobId
}

// IsVersionInUse reports whether an artifact version is an input of an unfinished job.
func (s *State) IsVersionInUse(v *pb.ArtifactVersion) bool {
	return firstJobUsingVersion(s.inputJobs.Root(), v, s.ArtifactVersion) != ""
}
