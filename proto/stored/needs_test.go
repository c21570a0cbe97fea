package stored

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// fillHoldings puts a holding into every field below m that can have one. The holding's digest is the
// field's path. It returns those paths.
func fillHoldings(m protoreflect.Message, path string, depth int) (paths []string) {
	if h, ok := m.Interface().(*pb.Holding); ok {
		h.Checkpoint = &pb.Checkpoint{ManifestSha256: []byte(path)}
		return []string{path}
	}
	if part, ok := m.Interface().(*pb.ArrayOutputPart); ok { // the compact form of a holding
		part.ManifestSha256 = []byte(path)
		return []string{path}
	}
	fields := m.Descriptor().Fields()
	for i := 0; i < fields.Len() && depth > 0; i++ {
		field := fields.Get(i)
		if field.Message() == nil || field.IsMap() {
			continue
		}
		var child protoreflect.Message
		if field.IsList() {
			child = m.Mutable(field).List().AppendMutable().Message()
		} else {
			child = m.Mutable(field).Message()
		}
		paths = append(paths, fillHoldings(child, path+"."+string(field.Name()), depth-1)...)
	}
	return paths
}

func TestNeedsListsEveryHoldingOfAnAssignment(t *testing.T) {
	a := &pb.Assignment{}
	want := fillHoldings(a.ProtoReflect(), "assignment", 5)
	var got []string
	for _, ref := range Needs(a) {
		got = append(got, ref.Digest)
	}
	slices.Sort(got)
	slices.Sort(want)
	if len(want) == 0 || !slices.Equal(got, want) {
		t.Errorf("Needs() lists the fields %v, want %v", got, want)
	}
}

func TestNeedsHaveTheKindOfTheirUse(t *testing.T) {
	version := &pb.Holding{Checkpoint: Key{Artifact: "data", Version: 3}.Wire()}
	a := &pb.Assignment{
		Resume:      &pb.Holding{Checkpoint: &pb.Checkpoint{JobId: "train-1", Step: 7}},
		ResumeParts: []*pb.Holding{{Checkpoint: &pb.Checkpoint{JobId: "train-1"}, Stored: &pb.StoredVersion{}}},
		Inputs: []*pb.AssignedInput{
			{Content: version},
			{Content: version, Use: pb.InputUse_INPUT_USE_CODE},
			{Content: version, Use: pb.InputUse_INPUT_USE_ENVIRONMENT},
			{Content: version, Path: taskconventions.WrittenFilesInput},
		},
		Weights: &pb.AssignedWeights{Target: &pb.HeldWeights{Content: version}},
	}
	var got []string
	for _, ref := range Needs(a) {
		got = append(got, ref.String())
	}
	want := []string{
		"the checkpoint of step 7", "artifact data@3", "the job's code", "the job's environment", "the files of an earlier attempt", "the weights data@3",
	}
	if !slices.Equal(got, want) {
		t.Errorf("Needs() = %q, want %q", got, want)
	}
}
