package content

import (
	"context"
	"path"
	"runtime"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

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
	pieces, problem := findModelFiles(source.Manifest(), req)
	if problem != "" {
		return &pb.ExtractWeightsResponse{Problem: problem}, nil
	}
	m, origins, err := chunk.Compose(append(pieces, chunk.Piece{Path: extractedName, Mode: 0o755}))
	if err != nil {
		return &pb.ExtractWeightsResponse{Problem: err.Error()}, nil
	}
	if err := s.copyChunks(ctx, source, m, pieces, origins); err != nil {
		return nil, s.toAPIError(err)
	}
	time.AfterFunc(extractedPinTime, func() { s.manager.Store.Unpin(m.Digest()) })
	digest := m.Digest()
	return &pb.ExtractWeightsResponse{Content: &pb.ArtifactVersion{ManifestSha256: digest[:], ContentName: m.Name(), SizeBytes: m.TotalSize(), Files: ClampFileCount(m.NumFiles())}}, nil
}

// copyChunks stores and pins the content m, whose chunks are in source.
func (s *Service) copyChunks(ctx context.Context, source *chunk.Content, m *chunk.Manifest, pieces []chunk.Piece, origins []chunk.Origin) error {
	c, err := s.manager.Store.OpenComposed(ctx, m, pieces)
	if err != nil {
		return err
	}
	defer c.Close()
	workers, ctx := errgroup.WithContext(ctx)
	n := min(runtime.GOMAXPROCS(0), chunk.ScaleWorkers(4))
	for first := range n {
		workers.Go(func() (err error) {
			var buf []byte
			for i := first; i < len(origins) && err == nil; i += n {
				if err = ctx.Err(); err != nil || c.HasChunk(i) {
					continue
				}
				if buf, err = source.ReadChunk(origins[i].Chunk, buf); err == nil {
					err = c.WriteChunk(i, buf)
				}
			}
			return err
		})
	}
	if err := workers.Wait(); err != nil {
		return err
	}
	return s.manager.Store.Pin(m.Digest())
}

// findModelFiles returns the files of the requested checkpoint's model, or why there are none.
func findModelFiles(m *chunk.Manifest, req *pb.ExtractWeightsRequest) (pieces []chunk.Piece, problem string) {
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
func listModelFiles(m *chunk.Manifest, model string) (pieces []chunk.Piece) {
	dir := model
	_, isFile := m.FindFile(model)
	if isFile {
		dir = path.Dir(model)
	}
	// A file such as step-10.safetensors is one save among others.
	isWholeModel := isFile && !checkpoint.IsWeightsShard(path.Base(model))
	for i, e := range m.Entries {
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
		pieces = append(pieces, chunk.Piece{Path: extractedName + "/" + name, Mode: 0o644, From: m, File: i})
	}
	return pieces
}
