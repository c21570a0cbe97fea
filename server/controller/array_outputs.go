package controller

import (
	"maps"
	"slices"
	"strings"
	"time"

	"llmos/fsm/state"
	"llmos/proto/arrayoutput"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

// This file lists the parts of the array outputs that a job reads. The list belongs to the gang's list.

const (
	// maxInlineArrayParts is the number of parts above which an assignment only refers to the gang's list.
	maxInlineArrayParts = 64
	// maxArrayPartSources limits the fallback sources of a part. A fetch normally gets its sources from the leader.
	maxArrayPartSources = 3
)

// arrayInputs holds the array outputs of a job. All jobs with the same inputs share one value.
type arrayInputs struct {
	outputs   []*pb.ArrayOutput
	needs     map[string]stored.Ref // the parts, by digest
	expiresAt time.Duration
}

// findArrayInputs returns the array outputs that a job reads. The caller must not modify the result.
func (c *Controller) findArrayInputs(spec *pb.JobSpec) arrayInputs {
	var refs []*pb.ArtifactRef
	var names []string
	for in := range state.JobInputs(spec) {
		if state.IsArrayInput(in) && !slices.Contains(names, inputName(in.Artifact)) {
			refs = append(refs, in.Artifact)
			names = append(names, inputName(in.Artifact))
		}
	}
	if len(refs) == 0 {
		return arrayInputs{}
	}
	key := strings.Join(names, " ")
	if cached := c.arrayInputs[key]; c.now < cached.expiresAt {
		return cached
	}
	found := arrayInputs{expiresAt: c.now + gangListLifetime}
	for _, ref := range refs {
		if output := c.listArrayOutput(ref); output != nil {
			found.outputs = append(found.outputs, output)
		}
	}
	found.needs = needsByDigest(&pb.Assignment{ArrayOutputs: found.outputs})
	if c.arrayInputs == nil {
		c.arrayInputs = map[string]arrayInputs{}
	}
	if len(found.outputs) == len(refs) {
		c.arrayInputs[key] = found
	}
	return found
}

// listArrayOutput returns nil if a part has been deleted, which can happen only after the job has finished.
func (c *Controller) listArrayOutput(ref *pb.ArtifactRef) *pb.ArrayOutput {
	newest := c.st.ArtifactVersion(ref.Name, ref.Version)
	if newest == nil {
		return nil
	}
	output := arrayoutput.Collect(newest, c.st.ArtifactVersions(ref.Name))
	if output.Missing(nil) != "" {
		return nil
	}
	list := &pb.ArrayOutput{Name: inputName(ref), Artifact: ref.Name}
	positions := map[string]int32{}
	for _, p := range output.Parts {
		v := p.Version
		part := &pb.ArrayOutputPart{Index: p.Index, Version: v.Version, ManifestSha256: v.ManifestSha256, SizeBytes: v.SizeBytes, Files: v.Files}
		sources := c.planner.VersionHolding(&pb.ArtifactRef{Name: v.Artifact, Version: v.Version}, "").Sources
		for _, source := range sources[:min(len(sources), maxArrayPartSources)] {
			if _, isListed := positions[source.NodeId]; !isListed {
				positions[source.NodeId] = int32(len(list.Sources))
				list.Sources = append(list.Sources, source)
			}
			part.Sources = append(part.Sources, positions[source.NodeId])
		}
		list.Parts = append(list.Parts, part)
	}
	return list
}

// isLarge reports whether the lists are too long for an assignment.
func (in arrayInputs) isLarge() bool {
	return slices.ContainsFunc(in.outputs, func(o *pb.ArrayOutput) bool { return len(o.Parts) > maxInlineArrayParts })
}

func (c *Controller) removeExpiredArrayInputs() {
	maps.DeleteFunc(c.arrayInputs, func(_ string, in arrayInputs) bool { return c.now >= in.expiresAt })
}
