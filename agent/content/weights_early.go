package content

import (
	"cmp"
	"context"
	"path"
	"slices"
	"sync"
	"time"

	"llmos/agent/checkpoint"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/savetree"
)

// This file sends weights to replicas while the trainer's node still stores their checkpoint. Every step may
// fail, because the fetch of the version gets whatever is missing.

const (
	// maxEarlyFiles limits the early files of one save.
	maxEarlyFiles = 1024
	// earlyOfferTime is how long after a save the trainer's node keeps its early files.
	earlyOfferTime = time.Minute
)

// An EarlyOffer holds the early files of a task's latest save with weights. The zero value has no files.
type EarlyOffer struct {
	mu       sync.Mutex
	plan     *checkpoint.TreePlan // the save to which the files belong
	digests  [][]byte
	releases []func()
}

// OfferWeightsEarly returns the option that announces each weights file of a plan to the leader. The first file replaces
// the earlier files of o. The caller must call o.EndSave when the save has ended.
func (mgr *Manager) OfferWeightsEarly(o *EarlyOffer, a *pb.Assignment, plan *checkpoint.TreePlan) *chunk.EarlyFiles {
	return &chunk.EarlyFiles{
		Select: func(m *chunk.Manifest) []chunk.Piece {
			model, final := checkpoint.FindTreeModels(m, plan.Index, &plan.Primary, a.GetCheckpoint().GetModel())
			model = cmp.Or(final, model)
			if model == nil || model.Problem != "" {
				return nil
			}
			files := listModelFiles(m, path.Join(savetree.StoredPath(""), model.Path))
			return files[:min(len(files), maxEarlyFiles)]
		},
		OnStored: func(d chunk.Digest, release func()) {
			o.mu.Lock()
			defer o.mu.Unlock()
			if o.plan != plan {
				o.releaseLocked()
				o.plan = plan
			}
			o.digests = append(o.digests, d[:])
			o.releases = append(o.releases, release)
			mgr.Fetcher.announce(&pb.EarlyWeights{TaskId: a.GetTask().GetId(), FilesSha256: slices.Clone(o.digests)})
		},
	}
}

// EndSave releases the early files of a plan. If the save has succeeded, the replicas first get time to fetch the files.
func (o *EarlyOffer) EndSave(plan *checkpoint.TreePlan, hasSucceeded bool) {
	release := func() {
		o.mu.Lock()
		defer o.mu.Unlock()
		if o.plan == plan {
			o.releaseLocked()
		}
	}
	o.mu.Lock()
	hasFiles := o.plan == plan
	o.mu.Unlock()
	if hasFiles && hasSucceeded {
		time.AfterFunc(earlyOfferTime, release)
		return
	}
	release()
}

func (o *EarlyOffer) releaseLocked() {
	for _, release := range o.releases {
		release()
	}
	o.plan = nil
	o.digests = nil
	o.releases = nil
}

// An EarlyFetch fetches the early files for one replica, in order. It is not safe for concurrent use.
type EarlyFetch struct {
	manager *Manager
	files   []*earlyFile
}

type earlyFile struct {
	digest  chunk.Digest
	cancel  context.CancelFunc
	ended   chan struct{} // closed when the fetch has returned
	release func()
}

// NewEarlyFetch returns an EarlyFetch without files. The caller must call Discard.
func (mgr *Manager) NewEarlyFetch() *EarlyFetch { return &EarlyFetch{manager: mgr} }

// Update starts to fetch the early files of w, and reports whether any is new. A list that does not extend the previous
// list belongs to a later save, and replaces the earlier files. An empty list changes nothing.
func (e *EarlyFetch) Update(ctx context.Context, a *pb.Assignment, w *pb.AssignedWeights) (hasNewFiles bool) {
	for i, raw := range w.GetEarlyFilesSha256() {
		d, err := chunk.DigestFromBytes(raw)
		if err != nil {
			break
		}
		if i < len(e.files) && e.files[i].digest == d {
			continue
		}
		e.discardFrom(i)
		e.start(ctx, d, weightsSeries(a, w.EarlyArtifact))
		hasNewFiles = true
	}
	return hasNewFiles
}

func (e *EarlyFetch) start(ctx context.Context, d chunk.Digest, series string) {
	mgr := e.manager
	ctx, cancel := context.WithCancel(ctx)
	f := &earlyFile{digest: d, cancel: cancel, ended: make(chan struct{}), release: mgr.Store.BeginEarlyFile(d, series)}
	earlier := slices.Clone(e.files[max(len(e.files)-1, 0):])
	e.files = append(e.files, f)
	go func() {
		defer close(f.ended)
		for _, previous := range earlier {
			<-previous.ended
		}
		if ctx.Err() != nil {
			return
		}
		if err := mgr.fetchContent(ctx, FetchRequest{Digest: d, Name: "a file of the next weights"}); err != nil && ctx.Err() == nil {
			mgr.log.Info("failed to fetch a weights file in advance", "content", d, "error", err)
		}
	}()
}

// Stop ends the fetches, and keeps the chunks that have arrived.
func (e *EarlyFetch) Stop() {
	for _, f := range slices.Backward(e.files) {
		f.cancel()
	}
	for _, f := range e.files {
		<-f.ended
	}
}

// Discard ends the fetches, and deletes the files that no version has taken over.
func (e *EarlyFetch) Discard() { e.discardFrom(0) }

func (e *EarlyFetch) discardFrom(first int) {
	dropped := e.files[first:]
	if len(dropped) > 0 {
		e.Stop() // each fetch waits for the one before it
	}
	for _, f := range dropped {
		f.release()
	}
	e.files = e.files[:first]
}
