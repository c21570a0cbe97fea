// Package arrayoutput finds the artifact versions that form the output of a job array. Each index of the
// array publishes one version, and a rerun of an index replaces that version. The package is pure.
package arrayoutput

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"

	"llmos/proto/indices"
	pb "llmos/proto/llmos/v1"
)

// maxIndicesText limits the lists of indices in records and messages.
const maxIndicesText = 200

// Part is the version of one index.
type Part struct {
	Index   int32
	Version *pb.ArtifactVersion
}

// Output is the output of an array, as of one version.
type Output struct {
	Newest *pb.ArtifactVersion
	Parts  []Part // sorted by index
}

// NewPart returns ArtifactVersion.array_part for an output of an array. It returns nil for a sweep, whose
// versions are alternatives, and for an output with an artifact for each index.
func NewPart(array *pb.Job, out *pb.OutputSpec) *pb.ArrayPart {
	spec := array.GetSpec().GetArray()
	if spec == nil || len(spec.Parameters) > 0 || spec.Metric != "" || out.ByCopy {
		return nil
	}
	whole := indices.Whole(spec)
	part := &pb.ArrayPart{Array: cmp.Or(out.Completes, array.Id), Count: int32(whole.Count()), Tag: out.Tag}
	if text := whole.String(); len(text) <= maxIndicesText {
		part.Indices = text
	}
	return part
}

// ID returns the ID of the array output to which a version belongs. It returns "" if no array has published
// the version. v may be nil.
func ID(v *pb.ArtifactVersion) string { return cmp.Or(v.GetArrayPart().GetArray(), v.GetArray()) }

// Index returns the array index that has published a version.
func Index(v *pb.ArtifactVersion) (index int32, ok bool) {
	number, err := strconv.ParseInt(strings.TrimPrefix(v.JobId, v.Array+"_"), 10, 32)
	return int32(number), err == nil
}

// IsNamedBy reports whether ref, which selects v, stands for the whole output of v's array. An exact
// version does not.
func IsNamedBy(ref *pb.ArtifactRef, v *pb.ArtifactVersion) bool {
	isExact := ref.GetVersion() > 0 || len(ref.GetManifestSha256()) > 0
	return HasSeveralParts(v) && !isExact
}

// HasSeveralParts reports whether v is a part of an output that can have other parts.
func HasSeveralParts(v *pb.ArtifactVersion) bool {
	part := v.GetArrayPart()
	return part != nil && (part.Count > 1 || part.Array != v.Array)
}

// Records divides the versions of one artifact into the units that users keep and delete. The output of an array,
// with its reruns, is one record. Any other version is a record of its own. The result keeps the order of versions.
func Records(versions []*pb.ArtifactVersion) (records [][]*pb.ArtifactVersion) {
	const unplaced = -1
	positions := map[string]int{}
	for _, v := range versions {
		if v.ArrayPart != nil {
			positions[ID(v)] = unplaced
		}
	}
	for i, v := range versions {
		at, isPart := positions[ID(v)]
		if isPart && at != unplaced {
			records[at] = append(records[at], v)
			continue
		}
		if isPart {
			positions[ID(v)] = len(records)
		}
		records = append(records, versions[i:i+1:i+1])
	}
	return records
}

// Collect returns the output to which newest belongs, without any later versions. versions are those of the
// artifact, in any order.
func Collect(newest *pb.ArtifactVersion, versions iter.Seq[*pb.ArtifactVersion]) Output {
	o := Output{Newest: newest}
	for v := range versions {
		if ID(v) != ID(newest) || v.Version > newest.Version {
			continue
		}
		if index, ok := Index(v); ok {
			o.Parts = append(o.Parts, Part{index, v})
		}
	}
	slices.SortFunc(o.Parts, func(a, b Part) int {
		return cmp.Or(cmp.Compare(a.Index, b.Index), cmp.Compare(b.Version.Version, a.Version.Version))
	})
	o.Parts = slices.CompactFunc(o.Parts, func(a, b Part) bool { return a.Index == b.Index })
	return o
}

// Missing names the indices without a version, as in "indices 3,7". It returns "" if the output is
// complete. array is the spec of the newest version's array, and may be nil.
func (o Output) Missing(array *pb.ArraySpec) string {
	part := o.Newest.GetArrayPart()
	for _, p := range o.Parts { // a rerun of selected indices knows only those
		if other := p.Version.ArrayPart; other.GetCount() > part.GetCount() {
			part = other
			array = nil
		}
	}
	whole, err := indices.Parse(part.GetIndices())
	if err != nil && array != nil {
		whole = indices.Whole(array)
	} else if err != nil {
		if missing := int(part.GetCount()) - len(o.Parts); missing > 0 {
			return fmt.Sprintf("%d of %d indices", missing, part.Count)
		}
		return ""
	}
	var missing []int32
	for index := range whole.All() {
		_, found := slices.BinarySearchFunc(o.Parts, index, func(p Part, index int32) int { return cmp.Compare(p.Index, index) })
		if !found {
			missing = append(missing, index)
		}
	}
	return NameIndices(missing)
}

// Where names the indices whose version matches, like Missing.
func (o Output) Where(matches func(*pb.ArtifactVersion) bool) string {
	var found []int32
	for _, p := range o.Parts {
		if matches(p.Version) {
			found = append(found, p.Index)
		}
	}
	return NameIndices(found)
}

// IsLost reports whether no node has a copy of a version.
func IsLost(v *pb.ArtifactVersion) bool { return len(v.NodeIds) == 0 }

// NameIndices returns a text such as "index 3" or "indices 3,7", or "" for no indices. The list must be sorted.
func NameIndices(list []int32) string {
	switch len(list) {
	case 0:
		return ""
	case 1:
		return fmt.Sprint("index ", list[0])
	}
	return "indices " + indices.From(list).Text(maxIndicesText)
}

// Holding returns the content of one part, with the nodes that can serve it.
func Holding(o *pb.ArrayOutput, part *pb.ArrayOutputPart) *pb.Holding {
	h := &pb.Holding{Checkpoint: &pb.Checkpoint{
		Artifact:       o.Artifact,
		Epoch:          part.Version,
		ManifestSha256: part.ManifestSha256,
		SizeBytes:      part.SizeBytes,
		Files:          part.Files,
	}}
	for _, at := range part.Sources {
		if at >= 0 && int(at) < len(o.Sources) {
			h.Sources = append(h.Sources, o.Sources[at])
		}
	}
	return h
}
