package stored

import (
	"llmos/proto/arrayoutput"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// Needs returns the content that an assignment tells a node to get from other nodes. A node may fetch
// exactly this content for the task, so every field of pb.Assignment that has a pb.Holding must be
// listed here.
func Needs(a *pb.Assignment) []Ref {
	var refs []Ref
	add := func(h *pb.Holding, kind pb.ArtifactKind) {
		if h == nil || h.Stored != nil && h.Stored.Managed == nil { // the node reads a stored checkpoint only from the external store
			return
		}
		ref := FromWire(h.Checkpoint)
		ref.Kind = kind
		refs = append(refs, ref)
	}
	add(a.GetResume(), Data)
	for _, part := range a.GetResumeParts() {
		add(part, Data)
	}
	for _, in := range a.GetInputs() {
		add(in.Content, kindOfInput(in))
	}
	add(a.GetImageContent().GetContent(), Image)
	for _, output := range a.GetArrayOutputs() {
		for _, part := range output.Parts {
			add(arrayoutput.Holding(output, part), Data)
		}
	}
	for _, part := range a.GetOutputMerge().GetParts() {
		add(part.Content, WrittenFiles)
	}
	for _, v := range a.GetVolumes() {
		add(v.Content, Volume)
	}
	add(a.GetWeights().GetTarget().GetContent(), Weights)
	add(a.GetWeights().GetNext().GetContent(), Weights)
	return refs
}

func kindOfInput(in *pb.AssignedInput) pb.ArtifactKind {
	switch {
	case in.Path == taskconventions.WrittenFilesInput:
		return WrittenFiles
	case in.Use == pb.InputUse_INPUT_USE_CODE, in.Path == taskconventions.WorkspaceInput:
		return Code
	case in.Use == pb.InputUse_INPUT_USE_ENVIRONMENT:
		return Environment
	}
	return Data
}
