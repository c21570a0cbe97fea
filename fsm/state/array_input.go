package state

import (
	"encoding/binary"
	"strings"

	"llmos/fsm/btree"
	"llmos/proto/arrayoutput"
	pb "llmos/proto/llmos/v1"
)

// This file finds the jobs that read a version as a part of an array's output. Each such job has one
// further key in inputJobs, which has the newest version of that output.

// IsArrayInput reports whether an input is the output of a whole array.
func IsArrayInput(in *pb.InputSpec) bool {
	return in.GetLayout() != pb.InputLayout_INPUT_LAYOUT_UNSPECIFIED
}

// arrayInputName returns the name for those keys. No artifact can have that name.
func arrayInputName(artifact string) string { return artifact + "@" }

func firstJobUsingVersion(inputJobs *btree.Node[string], v *pb.ArtifactVersion, find func(string, uint64) *pb.ArtifactVersion) string {
	for _, id := range inputJobs.WithPrefix(artifactVersionKey(v.Artifact, v.Version)) {
		return id
	}
	if arrayoutput.ID(v) == "" {
		return ""
	}
	name := arrayInputName(v.Artifact)
	prefix := string(nulTerminatedKey(name))
	for from, hasMore := v.Version, true; hasMore; {
		hasMore = false
		for key, id := range inputJobs.AscendFrom(artifactVersionKey(name, from)) {
			rest, isSameArtifact := strings.CutPrefix(key, prefix)
			if !isSameArtifact {
				break
			}
			newest := binary.BigEndian.Uint64([]byte(rest))
			if arrayoutput.ID(find(v.Artifact, newest)) == arrayoutput.ID(v) {
				return id
			}
			from = newest + 1 // skip the other jobs that read this output
			hasMore = true
			break
		}
	}
	return ""
}

// HasOtherArrayReader reports whether an unfinished job other than jobID reads the array output whose
// newest version is given.
func (t *Txn) HasOtherArrayReader(newest *pb.ArtifactVersion, jobID string) bool {
	for _, id := range t.inputJobs.Root().WithPrefix(artifactVersionKey(arrayInputName(newest.Artifact), newest.Version)) {
		if id != jobID {
			return true
		}
	}
	return false
}
