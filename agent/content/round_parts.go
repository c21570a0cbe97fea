package content

import (
	"context"
	"errors"
	"io"
	"os"
	"sync"

	"llmos/agent/checkpoint"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/proto/taskconventions"
	"llmos/proto/util/ctxtime"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

// This file stores, copies and reads the parts of a job's rounds. See package llmos/fsm/rounds.

// maxRoundPartFetches limits the copies of round parts that a node fetches at the same time.
const maxRoundPartFetches = 16

func isRoundPart(holding *pb.Holding) bool {
	c := holding.GetCheckpoint()
	return stored.Purpose(c.GetProvenance().GetPurpose(), c.GetArtifact(), nil).Kind == stored.Rounds
}

// StoreRoundPart stores size bytes from data, and calls record to make them a part of a round. record returns
// nil if the run no longer needs the part.
func (mgr *Manager) StoreRoundPart(ctx context.Context, data io.Reader, size int64,
	record func(manifestSHA256 []byte) (*pb.ArtifactVersion, error)) error {
	m, err := dirtree.SaveGenerated(ctx, mgr.Store.Store, taskconventions.RoundPartName, size, func(dest string) error {
		return writeNewFile(dest, data, size)
	})
	if err != nil {
		return err
	}
	d := m.Digest()
	v, err := record(d[:])
	if v != nil {
		err = mgr.keepRoundPart(v, d)
	}
	mgr.Store.Unpin(d)
	mgr.Store.RemoveIfUnpinned(d)
	return err
}

func writeNewFile(path string, data io.Reader, size int64) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = io.CopyN(f, data, size)
	return errors.Join(err, f.Close())
}

// keepRoundPart keeps a recorded part until the node's holdings omit it. The report orders the part before
// those holdings.
func (mgr *Manager) keepRoundPart(v *pb.ArtifactVersion, d checkpoint.Digest) error {
	key := checkpoint.Key{Artifact: v.Artifact, Epoch: v.Version}
	ref := checkpoint.Ref{Key: key, Name: v.ContentName, Digest: d, Size: v.SizeBytes, Files: 1, SavedMS: v.CreatedMs}
	mgr.acks.expectAck(key)
	if err := mgr.putRef(ref); err != nil {
		return err
	}
	mgr.ReportStored(ref)
	return nil
}

// ReadRoundPart fetches a part if necessary, and passes its data to read. The node keeps no copy unless the
// servers have assigned one.
func (mgr *Manager) ReadRoundPart(ctx context.Context, v *pb.ArtifactVersion, read func(io.Reader) error) error {
	d, err := checkpoint.ParseDigest(v.ManifestSha256)
	if err != nil {
		return err
	}
	release := mgr.roundReaders.acquire(d)
	defer release(func() {
		if mgr.Store.Has(d) { // the next attempt continues an incomplete fetch
			mgr.Store.RemoveIfUnpinned(d)
		}
	})
	if err := mgr.fetchContent(ctx, FetchRequest{Digest: d, Name: v.Source, RoundPart: v.Version}); err != nil {
		return err
	}
	c, err := mgr.Store.Open(d)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()
	err = read(dirtree.OpenFile(c, 0))
	if errors.Is(err, chunk.ErrCorrupt) {
		mgr.ReportCorrupt(d, err.Error())
	}
	return err
}

// digestUsers counts the users of each content. The zero value is ready to use.
type digestUsers struct {
	mu     sync.Mutex
	counts map[checkpoint.Digest]int
}

// acquire adds a user of d. release removes that user, and calls onLast if no other user is left.
func (u *digestUsers) acquire(d checkpoint.Digest) (release func(onLast func())) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.counts == nil {
		u.counts = map[checkpoint.Digest]int{}
	}
	u.counts[d]++
	return func(onLast func()) {
		u.mu.Lock()
		defer u.mu.Unlock()
		u.counts[d]--
		if u.counts[d] == 0 {
			delete(u.counts, d)
			onLast()
		}
	}
}

// runRoundPartLoop fetches the assigned copies of round parts until ctx is canceled. All sites wait for those
// copies, so they queue neither behind other replicas nor behind the part of a slow site.
func (mgr *Manager) runRoundPartLoop(ctx context.Context) {
	running := map[checkpoint.Key]context.CancelFunc{}
	ended := make(chan checkpoint.Key, maxRoundPartFetches)
	for ctx.Err() == nil || len(running) > 0 {
		if ctx.Err() != nil {
			delete(running, <-ended)
			continue
		}
		mgr.updateRoundPartFetches(ctx, running, ended)
		select {
		case <-ctx.Done():
		case <-mgr.wakeRoundParts:
		case key := <-ended:
			delete(running, key)
		}
	}
}

// updateRoundPartFetches cancels the fetches that the holdings omit, and starts the missing ones.
func (mgr *Manager) updateRoundPartFetches(ctx context.Context, running map[checkpoint.Key]context.CancelFunc,
	ended chan<- checkpoint.Key) {
	isWanted := map[checkpoint.Key]bool{}
	for _, holding := range mgr.wantedNewestFirst(isRoundPart) {
		key := KeyFromProto(holding.Checkpoint)
		isWanted[key] = true
		d, err := checkpoint.ParseDigest(holding.Checkpoint.ManifestSha256)
		if err != nil || running[key] != nil || len(running) == maxRoundPartFetches || mgr.reconcileHolding(holding, d) {
			continue
		}
		fetchCtx, cancel := context.WithCancel(ctx)
		running[key] = cancel
		go func() {
			defer cancel()
			mgr.fetchRoundPart(fetchCtx, holding, d)
			ended <- key
		}()
	}
	for key, cancel := range running {
		if !isWanted[key] {
			cancel()
		}
	}
}

// fetchRoundPart makes one attempt to store a copy. It pauses after a failure.
func (mgr *Manager) fetchRoundPart(ctx context.Context, holding *pb.Holding, d checkpoint.Digest) {
	release := mgr.roundReaders.acquire(d)
	defer release(func() {
		if ctx.Err() != nil { // the run no longer needs the chunks that have arrived
			mgr.Store.RemoveIfUnpinned(d)
		}
	})
	if err := mgr.fetchHolding(ctx, holding, d, false); err != nil && ctx.Err() == nil {
		mgr.log.Warn("failed to fetch a part of a round", "part", KeyFromProto(holding.Checkpoint), "error", err)
		_ = ctxtime.Sleep(ctx, minFetchRetryDelay)
	}
}
