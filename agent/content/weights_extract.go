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
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/savetree"
)

// This file extracts a model in Hugging Face's layout from a checkpoint.

const (
	extractedName     = "weights" // name of the extracted content
	safetensorsSuffix = ".safetensors"
	singleWeightsFile = "model" + safetensorsSuffix
	// extractedPinTime is how long extracted weights are kept while the servers have not recorded them.
	extractedPinTime = time.Minute
)

var (
	// modelFileSuffixes selects the configuration, the tokenizer and custom code.
	modelFileSuffixes = []string{".json", ".model", ".txt", ".jinja", ".tiktoken", ".py"}
	// trainerFilePrefixes selects the files that trainers save beside a model.
	trainerFilePrefixes = []string{"optim", "scheduler", "scaler", "rng_state", "trainer_state", "zero_to_fp32"}
)

// ExtractWeights stores the model files of a checkpoint as content of their own.
func (s *Service) ExtractWeights(ctx context.Context, req *pb.ExtractWeightsRequest) (*pb.ExtractWeightsResponse, error) {
	if err := requireServer(ctx); err != nil {
		return nil, err
	}
	d, err := checkpoint.ParseDigest(req.GetManifestSha256())
	if err != nil {
		return nil, invalidArgumentError("%w", err)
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
	entry := source.Manifest().Name()
	if source.Manifest().IsTree() {
		entry = savetree.StoredPath(req.GetEntryPath())
	}
	pieces := findModelFiles(source.Manifest(), entry)
	if len(pieces) == 0 {
		return &pb.ExtractWeightsResponse{Problem: "the checkpoint has no .safetensors file; save the model with save_pretrained"}, nil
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
	return &pb.ExtractWeightsResponse{Content: &pb.ArtifactVersion{ManifestSha256: digest[:], ContentName: m.Name(), SizeBytes: m.TotalSize(), Files: clampFileCount(m.NumFiles())}}, nil
}

// copyChunks stores and pins the content m, whose chunks are in source.
func (s *Service) copyChunks(ctx context.Context, source *chunk.Content, m *chunk.Manifest, pieces []chunk.Piece, origins []chunk.Origin) error {
	c, err := s.manager.Store.OpenComposed(ctx, m, pieces)
	if err != nil {
		return err
	}
	defer c.Close()
	workers, ctx := errgroup.WithContext(ctx)
	n := min(runtime.GOMAXPROCS(0), 8)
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

// findModelFiles returns the files of the model in a checkpoint's entry, which is a file or a directory of
// m. In a directory, it prefers a model with a config.json, and then the model nearest to the top.
func findModelFiles(m *chunk.Manifest, entry string) (pieces []chunk.Piece) {
	isModelFile := func(e chunk.Entry) bool {
		name := path.Base(e.Path)
		return !e.Dir && !slices.ContainsFunc(trainerFilePrefixes, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
	}
	rank := func(dir string) int {
		if _, hasConfig := m.FindFile(dir + "/config.json"); hasConfig {
			return strings.Count(dir, "/")
		}
		return len(m.Entries) + strings.Count(dir, "/")
	}
	_, isFile := m.FindFile(entry)
	// A file such as step-10.safetensors is one save among others. Any other file is a part of a save.
	isWholeModel := isFile && strings.HasSuffix(entry, safetensorsSuffix) && !strings.Contains(path.Base(entry), "-of-")
	dir := ""
	for _, e := range m.Entries {
		isInSave := savetree.IsWithin(e.Path, entry) || isFile && path.Dir(e.Path) == path.Dir(entry)
		if isInSave && isModelFile(e) && strings.HasSuffix(e.Path, safetensorsSuffix) && (dir == "" || rank(path.Dir(e.Path)) < rank(dir)) {
			dir = path.Dir(e.Path)
		}
	}
	for i, e := range m.Entries {
		name := path.Base(e.Path)
		switch {
		case dir == "" || path.Dir(e.Path) != dir || !isModelFile(e):
			continue
		case isWholeModel && e.Path == entry:
			name = singleWeightsFile
		case isWholeModel && strings.Contains(name, safetensorsSuffix):
			continue
		case !strings.HasSuffix(name, safetensorsSuffix) && !slices.Contains(modelFileSuffixes, path.Ext(name)):
			continue
		}
		pieces = append(pieces, chunk.Piece{Path: extractedName + "/" + name, Mode: 0o644, From: m, File: i})
	}
	return pieces
}
