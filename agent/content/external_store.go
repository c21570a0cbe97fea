package content

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"llmos/agent/checkpoint"
	"llmos/agent/exec/starterror"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/clienttransfer"
	"llmos/transport/extstore"
)

// This file copies content between the node and a store outside the cluster. The leader decides what
// to upload. The servers have checked that the job may use the store with this node's credentials.

const (
	// maxUploadsPerStore limits the parts that a node uploads to one store at a time.
	maxUploadsPerStore = 2
	// maxActiveStores limits the stores to which a node uploads at a time. An upload buffers 4 MiB of
	// file data, so all uploads together buffer at most 512 MiB.
	maxActiveStores = 64
)

// uploadSlots limits the uploads to each store separately, so that an unreachable store delays no
// other store. The zero value is ready to use.
type uploadSlots struct {
	mu     sync.Mutex
	stores map[string]*storeSlots // by location
}

type storeSlots struct {
	running chan struct{} // semaphore
	users   int           // running and waiting uploads; guarded by uploadSlots.mu
}

// acquire waits until an upload to location may start. The caller must call release after the upload.
func (u *uploadSlots) acquire(ctx context.Context, location string) (release func(), err error) {
	slots, err := u.join(location)
	if err != nil {
		return nil, err
	}
	select {
	case slots.running <- struct{}{}:
		return func() {
			<-slots.running
			u.leave(location)
		}, nil
	case <-ctx.Done():
		u.leave(location)
		return nil, ctx.Err()
	}
}

func (u *uploadSlots) join(location string) (*storeSlots, error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.stores == nil {
		u.stores = map[string]*storeSlots{}
	}
	if u.stores[location] == nil {
		if len(u.stores) == maxActiveStores {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the node is already uploading to %d other stores", maxActiveStores)
		}
		u.stores[location] = &storeSlots{running: make(chan struct{}, maxUploadsPerStore)}
	}
	slots := u.stores[location]
	slots.users++
	return slots, nil
}

func (u *uploadSlots) leave(location string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	slots := u.stores[location]
	slots.users--
	if slots.users == 0 {
		delete(u.stores, location)
	}
}

// UploadPart copies content to a store. The node keeps the content until the upload has ended, even if
// the job's newer checkpoints replace it. A job that saves often therefore still completes uploads.
func (s *Service) UploadPart(ctx context.Context, req *pb.UploadPartRequest) (*pb.UploadPartResponse, error) {
	v := req.GetVersion()
	store, err := openExternalStore(ctx, v.GetLocation())
	if err != nil {
		return nil, err
	}
	if len(v.Parts) != 1 {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the request has %d parts, expected 1", len(v.Parts))
	}
	d, err := checkpoint.ParseDigest(v.Parts[0].GetManifestSha256())
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "%w", err)
	}
	defer s.manager.pinDigest(d)()
	c, err := s.manager.Store.Open(d)
	if err != nil {
		return nil, s.toAPIError(err)
	}
	defer c.Close()
	release, err := s.uploadSlots.acquire(ctx, v.Location)
	if err != nil {
		return nil, err
	}
	defer release()
	upload := store.UploadPart
	if c.Manifest().IsTree() || v.Managed != nil {
		upload = store.UploadTreePart
	}
	err = upload(ctx, v, v.Parts[0], c)
	if errors.Is(err, chunk.ErrCorrupt) {
		s.manager.ReportCorrupt(d, err.Error())
	}
	return &pb.UploadPartResponse{}, storeFault(err)
}

// CommitUpload adds a version, whose parts are uploaded, to a store.
func (s *Service) CommitUpload(ctx context.Context, req *pb.CommitUploadRequest) (*pb.CommitUploadResponse, error) {
	store, err := openExternalStore(ctx, req.GetVersion().GetLocation())
	if err != nil {
		return nil, err
	}
	return &pb.CommitUploadResponse{}, storeFault(store.Commit(ctx, req.Version, int(req.Keep)))
}

// FindStored returns the newest checkpoint in a store that matches the request.
func (s *Service) FindStored(ctx context.Context, req *pb.FindStoredRequest) (*pb.StoredVersion, error) {
	store, err := openExternalStore(ctx, req.GetLocation())
	if err != nil {
		return nil, err
	}
	found, err := store.Find(ctx, extstore.Query{Queue: req.Queue, Job: req.Checkpoint.GetJob(), Number: req.Checkpoint.GetStep()}, 1)
	if err != nil {
		return nil, err
	}
	return found[0], nil
}

// ListManaged lists the copies of volumes and temporary inputs in a store.
func (s *Service) ListManaged(ctx context.Context, req *pb.ListManagedRequest) (*pb.ListManagedResponse, error) {
	store, err := openManagedScope(ctx, req.GetScope())
	if err != nil {
		return nil, err
	}
	resp := &pb.ListManagedResponse{}
	if req.Scope.Artifact == "" {
		resp.Artifacts, err = store.ManagedArtifacts(ctx, req.Scope)
	} else {
		resp.Versions, err = store.ManagedVersions(ctx, req.Scope)
	}
	return resp, storeFault(err)
}

// DeleteManaged deletes copies of a volume or a temporary input from a store.
func (s *Service) DeleteManaged(ctx context.Context, req *pb.DeleteManagedRequest) (*pb.DeleteManagedResponse, error) {
	store, err := openManagedScope(ctx, req.GetScope())
	switch {
	case err != nil:
		return nil, err
	case req.Scope.Artifact == "":
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the request names no artifact")
	case req.All:
		err = store.DeleteAllManaged(ctx, req.Scope)
	default:
		err = store.DeleteManaged(ctx, req.Scope, req.Versions)
	}
	return &pb.DeleteManagedResponse{}, storeFault(err)
}

func openManagedScope(ctx context.Context, scope *pb.StoredVersion) (*extstore.Store, error) {
	store, err := openExternalStore(ctx, scope.GetLocation())
	if err == nil && scope.GetManaged().GetClusterId() == "" {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the request names no cluster")
	}
	return store, err
}

func openExternalStore(ctx context.Context, location string) (*extstore.Store, error) {
	if err := requireServer(ctx); err != nil {
		return nil, err
	}
	return extstore.Open(location)
}

func storeFault(err error) error {
	if err == nil {
		return nil
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "%w", err)
}

// fetchFromExternalStore downloads the resume checkpoint of a holding from its store, unless the node has
// an intact copy. The content stays pinned until release is called. A missing or corrupt object is the
// job's fault, because another attempt would fail in the same way.
func (mgr *Manager) fetchFromExternalStore(ctx context.Context, holding *pb.Holding, d checkpoint.Digest) (release func(), err error) {
	v := holding.Stored
	if err = mgr.downloadStored(ctx, v, d); err == nil {
		return func() { mgr.Store.Unpin(d) }, nil
	}
	source := starterror.ContentPeers
	if fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND || errors.Is(err, chunk.ErrCorrupt) {
		source = starterror.Job
	}
	return nil, starterror.Wrap(source, false, fmt.Errorf("cannot load the checkpoint at step %d from the store %s: %w", v.Number, v.Location, err))
}

// downloadStored downloads the only part of v. After a success, the caller must unpin the content.
func (mgr *Manager) downloadStored(ctx context.Context, v *pb.StoredVersion, d checkpoint.Digest) error {
	store, err := extstore.Open(v.Location)
	if err != nil {
		return err
	}
	if mgr.Store.Has(d) {
		_ = mgr.Store.Verify(ctx, d) // marks corrupt chunks as missing
	}
	read := store.PartReader(v, v.Parts[0])
	return clienttransfer.RetryTransient(ctx, func() error { return clienttransfer.FetchToStore(ctx, d, mgr.Store.Store, read) })
}

// fallBackToStore downloads and reports the managed copy of a holding, if other nodes have failed with
// peerErr to provide the content. It returns peerErr if the store cannot help.
func (mgr *Manager) fallBackToStore(ctx context.Context, holding *pb.Holding, d checkpoint.Digest, peerErr error) error {
	v := holding.GetStored()
	if peerErr == nil || v.GetManaged() == nil || ctx.Err() != nil || errors.Is(peerErr, checkpoint.ErrNoSpace) {
		return peerErr
	}
	if err := mgr.downloadStored(ctx, v, d); err != nil {
		return errors.Join(peerErr, fmt.Errorf("cannot read the copy in the store %s: %w", v.Location, err))
	}
	defer mgr.Store.Unpin(d)
	if err := mgr.Store.Sync(ctx, d); err != nil {
		return err
	}
	return mgr.linkAndReport(holding, d)
}
