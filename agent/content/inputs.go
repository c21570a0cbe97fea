package content

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"llmos/agent/checkpoint"
	"llmos/agent/content/taskdir"
	"llmos/agent/exec"
	"llmos/agent/exec/starterror"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
	"llmos/transport/chunk"
	"llmos/transport/swarm"
)

const (
	inputsDirName            = "inputs"         // subdirectory of the task directory for staged inputs
	maxConcurrentInputs      = 4                // inputs fetched and staged in parallel per task
	inputFetchTimeout        = 5 * time.Minute  // how long to retry while the source nodes are unreachable
	maxInputRetryDelay       = 10 * time.Second // limit on the backoff between attempts
	maxSafetensorsIndexBytes = 64 << 20         // size limit for the index file of a sharded model
)

// StageInputs stages a task's inputs and returns their directory, or "" if the task has no inputs.
// The files are read-only hard links into the store where possible.
func (mgr *Manager) StageInputs(ctx context.Context, a *pb.Assignment, spec *exec.Spec) (dir string, err error) {
	if len(a.GetInputs()) == 0 {
		return "", nil
	}
	uid, gid, err := mgr.site.OwnerIDs(a)
	if err != nil {
		return "", err
	}
	dir = filepath.Join(mgr.site.TaskDir(a.GetTask().GetId()), inputsDirName)
	if err := os.RemoveAll(dir); err != nil {
		return "", fmt.Errorf("cannot create the inputs directory: %w", err)
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		return "", fmt.Errorf("cannot create the inputs directory: %w", err)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	slots, errs := make(chan struct{}, maxConcurrentInputs), make([]error, len(a.Inputs))
	warnings := make([]string, len(a.Inputs))
	var all sync.WaitGroup
	for i, in := range a.Inputs {
		if mgr.sharesEnvironment(in) {
			continue
		}
		staging := inputStaging{dir: dir, uid: uid, gid: gid, recycled: mgr.claimRecycledCode(a, in, uid, gid)}
		if err := mgr.chooseInputAccess(a, i, &staging, spec); err != nil {
			errs[i] = fmt.Errorf("cannot stage input %s: %w", in.GetName(), err)
			cancel()
			break
		}
		all.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			switch {
			case isArrayInput(in):
				errs[i] = mgr.stageArrayInput(ctx, a, in, staging)
			case isWheelsInput(in):
				warnings[i], errs[i] = mgr.stageWheels(ctx, in, staging)
			default:
				errs[i] = mgr.stageInputWithRetry(ctx, in, staging)
			}
			if errs[i] != nil {
				cancel()
			}
		})
	}
	all.Wait()
	spec.InputWarnings = slices.DeleteFunc(warnings, func(text string) bool { return text == "" })
	// The first failure cancels the other inputs, so prefer an error that is not a cancellation.
	errs = slices.DeleteFunc(errs, func(err error) bool { return err == nil })
	if i := slices.IndexFunc(errs, func(err error) bool { return !errors.Is(err, context.Canceled) }); i >= 0 {
		return "", errs[i]
	}
	return dir, errors.Join(errs...)
}

func isWheelsInput(in *pb.AssignedInput) bool { return in.GetPath() == taskconventions.WheelsDir }

// stageWheels stages the stored wheels of an environment build. The wheels are only a cache, so the build
// gets an empty directory and a warning if they are unavailable.
func (mgr *Manager) stageWheels(ctx context.Context, in *pb.AssignedInput, s inputStaging) (warning string, err error) {
	err = mgr.stageInputWithRetry(ctx, in, s)
	if err == nil || ctx.Err() != nil {
		return "", err
	}
	warning = fmt.Sprintf("the build continues without the wheels of earlier builds: %v", err)
	return warning, os.MkdirAll(filepath.Join(s.dir, in.GetPath()), 0o755)
}

// stageInputWithRetry stages one input, fetching it first if the local copy is missing or corrupt.
func (mgr *Manager) stageInputWithRetry(ctx context.Context, in *pb.AssignedInput, s inputStaging) error {
	return mgr.retryInput(ctx, in, func(d checkpoint.Digest) error { return mgr.stageInputOnce(ctx, in, d, s) })
}

// retryInput calls read with the digest of an input, until it succeeds or cannot succeed.
func (mgr *Manager) retryInput(ctx context.Context, in *pb.AssignedInput, read func(checkpoint.Digest) error) error {
	d, err := checkpoint.ParseDigest(in.GetContent().GetCheckpoint().GetManifestSha256())
	if err != nil || !filepath.IsLocal(in.GetPath()) {
		return fmt.Errorf("cannot stage input %s at %q: %w", in.GetName(), in.GetPath(), errors.Join(err))
	}
	defer mgr.pinDigest(d)()
	deadline := mgr.now().Add(inputFetchTimeout)
	damaged := false
	retry := backoff.New(minStageRetryDelay, maxInputRetryDelay)
	for {
		if err = read(d); err == nil {
			return nil
		}
		if errors.Is(err, checkpoint.ErrNoSpace) && mgr.EvictIdleEnvironments() {
			continue
		}
		if final, isFinal := errors.AsType[finalError](err); isFinal {
			return final.error
		}
		if damaged = damaged || errors.Is(err, errTryAnotherReplica); damaged && isPermanentFetchError(err) {
			return fmt.Errorf("input %s is corrupt on this node, and no other node has an intact copy; push the same files again with llmos data push: %w", in.GetName(), err)
		}
		if ctx.Err() != nil || errors.Is(err, checkpoint.ErrNoSpace) || isPermanentFetchError(err) {
			return fmt.Errorf("cannot fetch input %s: %w", in.GetName(), err)
		}
		if isWheelsInput(in) || mgr.now().After(deadline) {
			return starterror.Wrap(starterror.ContentPeers, false, fmt.Errorf("cannot fetch input %s, because the nodes that store it are unreachable: %w", in.GetName(), err))
		}
		_ = ctxtime.Sleep(ctx, retry.Next())
	}
}

func (mgr *Manager) stageInputOnce(ctx context.Context, in *pb.AssignedInput, d checkpoint.Digest, s inputStaging) error {
	o := chunk.StageOptions{UID: s.uid, GID: s.gid, Access: chunk.ReadOnly, RequestedAt: time.Now(), Series: s.series}
	var err error
	if o.Files = s.files; o.Files == nil {
		o.Files, err = mgr.selectShard(ctx, in, d)
	}
	if err != nil {
		return err
	}
	if s.isUpdate {
		err = mgr.fetchUpdate(ctx, in.GetContent(), d)
	} else {
		err = mgr.fetchIfMissing(ctx, in.GetContent(), d, o.Files)
	}
	if err != nil {
		return err
	}
	if in.GetUse() == pb.InputUse_INPUT_USE_CODE || in.GetPath() == taskconventions.WorkspaceInput || taskdir.IsWrittenFilesInput(in) || mgr.sharesEnvironment(in) {
		o.Access = chunk.ReadWrite
	} else if s.isProtected {
		o.Access = chunk.Protected
	}
	if s.scope != "" {
		if m, err := mgr.Store.Manifest(d); err == nil { // otherwise StageFiles returns the error
			o.Share = ShareReadOnlyFiles(m, s.scope, s.uid, s.gid)
		}
	}
	// Stage under a temporary name, because the parent directories of the final path may not exist
	// yet.
	dir := s.dir
	tmp := filepath.Join(dir, ".staged-"+strings.ReplaceAll(in.GetPath(), "/", "%"))
	path, err := mgr.stageWithRecycledCode(ctx, d, tmp, o, s.recycled)
	if errors.Is(err, checkpoint.ErrCorrupt) {
		mgr.ReportCorrupt(d, err.Error())
		return errors.Join(err, errTryAnotherReplica)
	}
	if err != nil {
		return err
	}
	final := filepath.Join(dir, filepath.FromSlash(in.GetPath()))
	if err := os.MkdirAll(filepath.Dir(final), 0o755); err != nil {
		return err
	}
	if info, err := os.Lstat(path); err == nil && !info.IsDir() {
		path = tmp // a single file is placed inside the input's directory under its own name
	}
	return errors.Join(os.Rename(path, final), os.RemoveAll(tmp))
}

// fetchIfMissing fetches the files for which a task is waiting, unless they are on disk. The servers record
// a copy only if the node has fetched all files.
func (mgr *Manager) fetchIfMissing(ctx context.Context, holding *pb.Holding, d checkpoint.Digest, files chunk.FileSet) error {
	return mgr.fallBackToStore(ctx, holding, d, mgr.fetchFromPeersIfMissing(ctx, holding, d, files))
}

func (mgr *Manager) fetchFromPeersIfMissing(ctx context.Context, holding *pb.Holding, d checkpoint.Digest, files chunk.FileSet) error {
	switch {
	case mgr.Store.HasFiles(d, files):
		return nil
	case files == nil || len(holding.GetSources()) == 0 || mgr.memory.FindStoreWith(d) != nil:
		return mgr.fetchHolding(ctx, holding, d, false)
	}
	return mgr.fetchContent(ctx, FetchRequest{Digest: d, Name: contentDisplayName(holding.GetCheckpoint()), Files: files, FallbackSources: holding.GetSources()})
}

// errTryAnotherReplica marks local corruption as retryable, because another node may have an intact
// replica.
var errTryAnotherReplica = errors.New("trying another replica")

// selectShard returns the files of the task's shard of an input. It fetches only the manifest and the
// safetensors index.
func (mgr *Manager) selectShard(ctx context.Context, in *pb.AssignedInput, d checkpoint.Digest) (chunk.FileSet, error) {
	if in.GetParts() <= 1 {
		return nil, nil
	}
	if holding := in.GetContent(); holding.GetStored() != nil && len(holding.Sources) == 0 { // a store serves only whole versions
		if err := mgr.fetchIfMissing(ctx, holding, d, nil); err != nil {
			return nil, err
		}
	}
	source, release := mgr.sources.acquire(in.GetContent(), d)
	defer release()
	m, err := source.Manifest(ctx)
	if err != nil {
		return nil, asFetchError(err)
	}
	var files []inputFile
	var numbers []int // manifest index of each element of files
	for i, e := range m.Entries {
		if !e.Dir {
			files, numbers = append(files, inputFile{Path: e.Path, Size: e.Size}), append(numbers, i)
		}
	}
	var index []byte
	if at := findSafetensorsIndex(files); at >= 0 && files[at].Size <= maxSafetensorsIndexBytes {
		if !m.HasChunkHashes() { // a chunk of the oldest format cannot be verified by itself
			if err := mgr.fetchIfMissing(ctx, in.GetContent(), d, nil); err != nil {
				return nil, err
			}
		}
		file := &SourceFile{source: source, path: files[at].Path, size: files[at].Size}
		if index, err = file.ReadAll(ctx); err != nil {
			return nil, asFetchError(err)
		}
	}
	part := map[int]int{}
	for i, p := range assignFilesToShards(files, index, int(in.GetParts())) {
		part[numbers[i]] = p
	}
	return m.SelectFiles(func(file int) bool { return part[file] < 0 || part[file] == int(in.GetPart()) }), nil
}

// asFetchError converts an error of a chunkSource, so that a lost input is not taken for a lost checkpoint.
func asFetchError(err error) error {
	if noCopy, isDefinite := errors.AsType[*NoIntactCopyError](err); isDefinite {
		return fmt.Errorf("%w: %w", swarm.ErrAllSourcesRejected, errors.Unwrap(noCopy.err))
	}
	return err
}
