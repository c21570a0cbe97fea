//go:build !race

package simulation

import (
	"slices"

	"llmos/fsm/state"
	"llmos/proto/arrayoutput"
	pb "llmos/proto/llmos/v1"
)

const (
	preparingJob = "prepare" // an array whose indices each publish a shard
	readingJob   = "read"    // a job that depends on such an array, and reads the shards
	shardCount   = 3
)

// lacksShard reports whether a fault has destroyed a part of an array's output.
func (c *cluster) lacksShard(ref *pb.ArtifactRef) bool {
	st := c.State()
	for _, part := range arrayoutput.Collect(st.ArtifactVersion(ref.Name, ref.Version), st.ArtifactVersions(ref.Name)).Parts {
		if c.promises.lost[string(part.Version.ManifestSha256)] {
			return true
		}
	}
	return false
}

// checkArrayInput checks that a job after an array starts with the output of each index of that array.
func (p *promises) checkArrayInput(t *task) {
	job := t.job()
	if t.Assignment.JobName != readingJob || job == nil {
		return
	}
	var got, want []content
	for _, output := range t.Assignment.ArrayOutputs {
		for _, part := range output.Parts {
			got = append(got, p.c.labelOf(arrayoutput.Holding(output, part)))
		}
	}
	for index := range int32(shardCount) {
		want = append(want, content{producer: state.ChildJobID(job.Spec.After[0].Job, index)})
	}
	if !slices.Equal(got, want) {
		p.c.Failf("%s reads %v, want %v", t.id(), got, want)
	}
	p.c.Logf("array-read %s", t.id())
}
