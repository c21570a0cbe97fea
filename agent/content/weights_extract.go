package content

import (
	"context"
	"path"
	"slices"
	"strings"
	"time"

	"llmos/agent/checkpoint"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/savetree"
)

// This file extracts a model in Hugging Face's layout from a checkpoint.

const (
	extractedName = "weights" // name of the extracted content
	// extractedPinTime is how long extracted weights are kept while the servers have not recorded them.
	extractedPinTime = time.Minute
)

// modelFileSuffixes selects the configuration, the tokenizer and custom code.
var modelFileSuffixes = []string{".json", ".model", ".txt", ".jinja", ".tiktoken", ".py"}

// ExtractWeights stores the model files of a checkpoint as content of their own.
func (s *Service) ExtractWeights(ctx context.Context, req *pb.ExtractWeightsRequest) (*pb.ExtractWeightsResponse, error) {
	if err := requireServer(ctx); err != nil {
		return nil, err
	}
	d, err := checkpoint.ParseDigest(req.GetManifestSha256())
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "%w", err)
	}
	defer s.manager.pinDigest(d)()
	if len(req.GetStored().GetParts()) > 0 {
		release, err := s.manager.fetchFromExternalStore(ctx, &pb.Holding{Stored: req.Stored}, d)
		if err != nil {
			return nil, storeFault(err)
		}
		defer release()
	}
	source, err := s.manager.tiers.Open(d)
	if err != nil {
		return nil, s.toAPIError(err)
	}
	defer source.Close()
	files, problem := findModelFiles(source.Manifest(), req)
	if problem != "" {
		return &pb.ExtractWeightsResponse{Problem: problem}, nil
	}
	for i := range files {
		files[i].Base = source
	}
	m, err := s.manager.Store.AddTree(ctx, chunk.TreeSource{Name: extractedName, Files: files})
	if err != nil {
		return nil, s.toAPIError(err)
	}
	time.AfterFunc(extractedPinTime, func() { s.manager.Store.Unpin(m.Digest()) })
	digest := m.Digest()
	return &pb.ExtractWeightsResponse{Content: &pb.ArtifactVersion{ManifestSha256: digest[:], ContentName: m.Name(), SizeBytes: m.TotalSize(), Files: ClampFileCount(m.NumFiles())}}, nil
}

// findModelFiles returns the files of the requested checkpoint's model, or why there are none.
func findModelFiles(m *chunk.Manifest, req *pb.ExtractWeightsRequest) (files []chunk.TreeFile, problem string) {
	root, entry := ".", m.Name()
	if m.IsTree() {
		root, entry = savetree.StoredPath(""), req.GetEntryPath()
	}
	model := &checkpoint.Model{Path: entry}
	if !req.GetIsModelPath() {
		model = checkpoint.FindEntryModel(m, root, entry, req.GetModelPatterns())
	}
	switch {
	case model == nil:
		return nil, "the checkpoint has no .safetensors file; save the model with save_pretrained"
	case model.Problem != "":
		return nil, model.Problem
	}
	return listModelFiles(m, path.Join(root, model.Path)), ""
}

// listModelFiles returns the files of a model, which is a directory or a weights file of m.
func listModelFiles(m *chunk.Manifest, model string) (files []chunk.TreeFile) {
	dir := model
	_, isFile := m.FindFile(model)
	if isFile {
		dir = path.Dir(model)
	}
	// A file such as step-10.safetensors is one save among others.
	isWholeModel := isFile && !checkpoint.IsWeightsShard(path.Base(model))
	for _, e := range m.Entries {
		name := path.Base(e.Path)
		isWeights := path.Ext(name) == checkpoint.WeightsSuffix
		switch {
		case e.Dir || path.Dir(e.Path) != dir || checkpoint.IsTrainerFile(name):
			continue
		case isWholeModel && e.Path == model:
			name = checkpoint.SingleWeightsFile
		case isWholeModel && strings.Contains(name, checkpoint.WeightsSuffix):
			continue
		case isFile && isWeights && !checkpoint.IsWeightsShard(name):
			continue
		case !isWeights && !slices.Contains(modelFileSuffixes, path.Ext(name)):
			continue
		}
		files = append(files, chunk.TreeFile{Path: name, Mode: 0o644, Size: e.Size, BasePath: e.Path})
	}
	return files
}
