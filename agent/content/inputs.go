package content

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"llmos/agent/checkpoint"
	"llmos/agent/content/taskdir"
	"llmos/agent/exec"
	"llmos/agent/exec/starterror"
	"llmos/agent/image"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
	"llmos/proto/util/removeall"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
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
// The inputs that the task mounts from the node's copies are in spec.Inputs.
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
	layers := filepath.Join(filepath.Dir(dir), inputLayersDirName)
	canMount := slices.ContainsFunc(a.Inputs, isDataInput) &&
		(spec.SeesOnlyMounts() || mgr.site.CanMountWorkdir && mgr.copies.canOverlay())
	if canMount {
		spec.Inputs.Copies = map[string]string{}
		if spec.Inputs.Upper, spec.Inputs.Work, err = createLayers(layers, uid, gid); err != nil {
			return "", fmt.Errorf("cannot create the inputs directory: %w", err)
		}
	}
	var specMu sync.Mutex
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxConcurrentInputs)
	for _, in := range a.Inputs {
		if mgr.sharesEnvironment(in) || taskdir.IsWrittenFilesInput(in) {
			continue
		}
		s := inputStaging{dir: dir, uid: uid, gid: gid, recycled: mgr.claimRecycledCode(a, in, uid, gid)}
		group.Go(func() error {
			switch {
			case isWheelsInput(in): // the wheels are only a cache
				err := mgr.stageInputWithRetry(ctx, in, s)
				if err == nil || ctx.Err() != nil {
					return err
				}
				spec.InputWarnings = []string{fmt.Sprintf("the build continues without the wheels of earlier builds: %v", err)}
				return os.MkdirAll(filepath.Join(dir, in.GetPath()), 0o755)
			case !isDataInput(in):
			case canMount:
				root, err := mgr.acquireInputCopy(ctx, a, in, s, layers)
				if err != nil {
					return err
				}
				specMu.Lock()
				defer specMu.Unlock()
				return addInputCopy(spec, dir, in.GetPath(), root)
			case os.Geteuid() != 0:
				s.scope = ownerScope(a)
			case uid <= 0: // file modes do not stop root, so other jobs must not see the task's changes
				s.scope = taskdir.RestoreScope(a)
			}
			return mgr.stageInput(ctx, a, in, s)
		})
	}
	return dir, group.Wait()
}

func (mgr *Manager) stageInput(ctx context.Context, a *pb.Assignment, in *pb.AssignedInput, s inputStaging) error {
	if isArrayInput(in) {
		return mgr.stageArrayInput(ctx, a, in, s)
	}
	return mgr.stageInputWithRetry(ctx, in, s)
}

func isWheelsInput(in *pb.AssignedInput) bool { return in.GetPath() == taskconventions.WheelsDir }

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
		if errors.Is(err, checkpoint.ErrNoSpace) && mgr.EvictIdleCopies() {
			continue
		}
		if final, isFinal := errors.AsType[finalError](err); isFinal {
			return final.error
		}
		if errors.Is(err, dirtree.ErrInvalid) {
			return fmt.Errorf("cannot stage input %s: %w", in.GetName(), err)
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
	o := dirtree.StageOptions{UID: s.uid, GID: s.gid, Access: chunk.ReadOnly, RequestedAt: time.Now(), Series: s.series, Tree: s.part}
	o.OmitOuterLinks = !isDataInput(in)
	err := mgr.selectShard(ctx, in, d, &o)
	if err != nil {
		return err
	}
	if o.Tree != nil {
		o.Files = o.Tree.Files()
	}
	if s.isUpdate {
		err = mgr.fetchUpdate(ctx, in.GetContent(), d)
	} else {
		err = mgr.fetchIfMissing(ctx, in.GetContent(), d, o.Files)
	}
	if err != nil {
		return err
	}
	isProject := in.GetUse() == pb.InputUse_INPUT_USE_CODE || in.GetPath() == taskconventions.WorkspaceInput
	if isProject || mgr.sharesEnvironment(in) || s.image != nil {
		o.Access = chunk.ReadWrite
	} else if s.copy != nil && os.Geteuid() == 0 {
		o.Access = chunk.Protected
	}
	var links sync.Map
	o.OnLink = func(file int, stored fs.FileInfo) { links.Store(file, stored) }
	if s.scope != "" {
		if m, err := mgr.Store.Manifest(d); err == nil { // otherwise StageAt returns the error
			o.Share = ShareReadOnlyFiles(m, s.scope, s.uid, s.gid)
		}
	}
	if s.partMu != nil {
		s.partMu.Lock()
		defer s.partMu.Unlock()
	}
	err = dirtree.StageAt(ctx, mgr.Store.Store, d, o, func(t *dirtree.Tree, x *dirtree.ExtractOptions) (string, error) {
		return s.prepare(in, t, x)
	})
	if errors.Is(err, checkpoint.ErrCorrupt) {
		mgr.ReportCorrupt(d, err.Error())
		return errors.Join(err, errTryAnotherReplica)
	}
	if err == nil && s.copy != nil {
		s.copy.addSource(d, &links)
	}
	return err
}

// prepare implements dirtree.PrepareFunc. A single file is placed inside the input's directory under its own name.
func (s inputStaging) prepare(in *pb.AssignedInput, t *dirtree.Tree, x *dirtree.ExtractOptions) (dest string, err error) {
	dest = filepath.Join(s.dir, filepath.FromSlash(in.GetPath()))
	if s.image != nil {
		*t = *image.NeededEntries(t)
		*s.image = *t
	}
	if x.Update = s.part != nil; x.Update {
		return dest, nil
	}
	if err := removeall.Writable(dest); err != nil { // an earlier try can have left files
		return "", err
	}
	if !t.IsDir() {
		dest = filepath.Join(dest, t.Name)
	}
	if err := os.MkdirAll(filepath.Dir(dest), 0o755); err != nil || s.recycled == "" {
		return dest, err
	}
	return dest, takeRecycledCode(s.recycled, dest, t, x)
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

// selectShard limits o to the task's shard of an input. It fetches only the list of files and the safetensors index.
func (mgr *Manager) selectShard(ctx context.Context, in *pb.AssignedInput, d checkpoint.Digest, o *dirtree.StageOptions) error {
	if in.GetParts() <= 1 {
		return nil
	}
	c, err := mgr.openInput(ctx, in, d)
	if err != nil {
		return err
	}
	tree, err := dirtree.ReadIndexOrManifest(c)
	if err != nil {
		return err
	}
	tree.FollowFileLinks()
	isOwn, err := selectShardFiles(tree.Entries, in)
	if err != nil {
		return err
	}
	if !tree.IsDir() && !isOwn(&tree.Entries[0]) {
		tree = dirtree.EmptyDir(tree.Name)
	}
	if o.Tree = tree.Select(isOwn); dirtree.HasTarPacks(c.Manifest()) { // the tasks divide the packs
		o.Files = o.Tree.Files()
		o.Tree = nil
	}
	return nil
}

// remoteInput is a dirtree.Content that reads single chunks of an input from the nodes that store it.
type remoteInput struct {
	mgr      *Manager
	ctx      context.Context
	input    *pb.AssignedInput
	manifest *chunk.Manifest
}

func (mgr *Manager) openInput(ctx context.Context, in *pb.AssignedInput, d checkpoint.Digest) (*remoteInput, error) {
	if holding := in.GetContent(); holding.GetStored() != nil && len(holding.Sources) == 0 { // a store serves only whole versions
		if err := mgr.fetchIfMissing(ctx, holding, d, nil); err != nil {
			return nil, err
		}
	}
	source, release := mgr.sources.acquire(in.GetContent(), d)
	defer release()
	m, err := source.Manifest(ctx)
	return &remoteInput{mgr, ctx, in, m}, asFetchError(err)
}

func (c *remoteInput) Manifest() *chunk.Manifest { return c.manifest }

func (c *remoteInput) ReadChunk(i int, _ []byte) (data []byte, err error) {
	err = c.mgr.retryInput(c.ctx, c.input, func(d checkpoint.Digest) error {
		if !c.manifest.HasChunkHashes() { // a chunk of the oldest format cannot be verified by itself
			if err := c.mgr.fetchIfMissing(c.ctx, c.input.GetContent(), d, nil); err != nil {
				return err
			}
		}
		source, release := c.mgr.sources.acquire(c.input.GetContent(), d)
		defer release()
		data, err = source.readChunk(c.ctx, c.manifest, i)
		return asFetchError(err)
	})
	if err != nil {
		return nil, finalError{err}
	}
	return data, nil
}

// asFetchError converts an error of a chunkSource, so that a lost input is not taken for a lost checkpoint.
func asFetchError(err error) error {
	if noCopy, isDefinite := errors.AsType[*NoIntactCopyError](err); isDefinite {
		return fmt.Errorf("%w: %w", swarm.ErrAllSourcesRejected, errors.Unwrap(noCopy.err))
	}
	return err
}
