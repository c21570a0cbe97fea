package content

import (
	"context"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"llmos/agent/importer"
	"llmos/proto/fault"
	"llmos/proto/importsource"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/proto/util/keylock"
	"llmos/transport/chunk"
	"llmos/transport/clienttransfer"
	"llmos/transport/dirtree"
)

const (
	// prefix of temporary download directories inside the store's directory
	downloadDirPrefix        = ".download-"
	downloadProgressInterval = 500 * time.Millisecond
	// maxImportCalls limits the calls that resolve a URL, download it or wait for a download.
	maxImportCalls = 256
	// sharedResultLifetime is how long later calls reuse a finished download. It covers the time until the
	// first caller has published the content, and is much shorter than the content's pin.
	sharedResultLifetime = uploadRetention / 6
)

// FetchContent downloads a URL into the store, so that the user can create an artifact version from
// the content. Only the imports of job inputs share downloads. Every call reuses the files that
// earlier imports of the queue have stored.
func (s *Service) FetchContent(req *pb.FetchContentRequest, stream grpc.ServerStreamingServer[pb.FetchProgress]) error {
	ctx := stream.Context()
	if err := requireServer(ctx); err != nil {
		return err
	}
	defer s.imports.calls.Add(-1)
	if s.imports.calls.Add(1) > maxImportCalls {
		return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "node %s has reached its limit of %d concurrent imports", s.manager.site.NodeName, maxImportCalls).Hint("try again in a moment")
	}
	progress := &importProgress{}
	remote, err := importer.Resolve(ctx, req, progress.set)
	if err != nil {
		return err
	}
	if req.GetAsInput() && req.GetResolveOnly() {
		return stream.Send(&pb.FetchProgress{BytesTotal: remote.Bytes, Source: remote.Source, GgufFile: remote.GGUFFile, HubSelection: remote.Selection})
	}
	add := func() (*chunk.Manifest, error) { return s.addRemoteContent(stream, req, remote) }
	key := "" // of a shared download
	if req.GetAsInput() {
		key = req.GetAsQueue() + " " + remote.Source // another queue may lack access to the remote content
	}
	stopReports := s.imports.reportProgress(ctx, key, progress, func(bytes, total int64) {
		_ = stream.Send(&pb.FetchProgress{Bytes: bytes, BytesTotal: total}) // a closed stream also cancels the download
	})
	m, err := s.imports.run(ctx, key, progress, s.manager.Store.Has, add)
	stopReports()
	if err != nil {
		return err
	}
	d := m.Digest()
	err = s.manager.Store.RecordProof(d, req.GetUploaderId())
	if err == nil && req.GetAsInput() {
		err = s.manager.Store.RecordProof(d, importsource.ProofID(req.GetUploaderId(), remote.Source))
	}
	if err != nil {
		return s.toAPIError(err)
	}
	return stream.Send(&pb.FetchProgress{Bytes: m.TotalSize(), BytesTotal: m.TotalSize(), Whole: manifestToStat(m), ManifestSha256: d[:], Source: remote.Source, HubSelection: remote.Selection})
}

// addRemoteContent downloads content into the store. The content stays pinned for uploadRetention.
func (s *Service) addRemoteContent(stream grpc.ServerStream, req *pb.FetchContentRequest, remote *importer.Remote) (*chunk.Manifest, error) {
	done, err := s.admitTransfer(stream)
	if err != nil {
		return nil, err
	}
	defer done()
	dir, err := os.MkdirTemp(s.manager.dir, downloadDirPrefix)
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	dest := s.manager.Store.BeginImport(dir, req.GetAsQueue(), clienttransfer.UploaderFromProto(req.GetUploader()))
	name, err := remote.Download(stream.Context(), dest)
	if err != nil {
		return nil, err
	}
	m, err := dirtree.SaveImport(stream.Context(), s.manager.Store.Store, dest, name)
	if err != nil {
		return nil, s.toAPIError(err)
	}
	s.scheduleUnpin(m.Digest())
	return m, nil
}

// importProgress is the progress of one download.
type importProgress struct{ bytes, total atomic.Int64 }

func (p *importProgress) set(bytes, total int64) {
	p.bytes.Store(bytes)
	p.total.Store(total)
}

// sharedImports makes concurrent imports with the same key share one download. The empty key shares nothing.
type sharedImports struct {
	calls    atomic.Int32 // number of active FetchContent calls
	locks    keylock.Locks
	running  sync.Map // the *importProgress of each download
	finished sync.Map // the *chunk.Manifest of each recent download
}

// run returns the result of a current or recent download with the same key, or else calls download. If
// the other download fails or its caller disconnects, one of the waiting calls downloads instead.
func (s *sharedImports) run(
	ctx context.Context, key string, own *importProgress, isStored func(chunk.Digest) bool, download func() (*chunk.Manifest, error),
) (*chunk.Manifest, error) {
	if key == "" {
		return download()
	}
	unlock, err := s.locks.Lock(ctx, key)
	if err != nil {
		return nil, err
	}
	defer unlock()
	if m, ok := s.finished.Load(key); ok && isStored(m.(*chunk.Manifest).Digest()) {
		return m.(*chunk.Manifest), nil
	}
	s.running.Store(key, own)
	defer s.running.Delete(key)
	m, err := download()
	if err == nil {
		s.finished.Store(key, m)
		time.AfterFunc(sharedResultLifetime, func() { s.finished.CompareAndDelete(key, m) })
	}
	return m, err
}

// reportProgress periodically sends the progress of the shared download, or else own, until stop is called.
func (s *sharedImports) reportProgress(ctx context.Context, key string, own *importProgress, send func(bytes, total int64)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var sender sync.WaitGroup
	sender.Go(func() {
		for ctxtime.Sleep(ctx, downloadProgressInterval) == nil {
			p := own
			if shared, ok := s.running.Load(key); ok {
				p = shared.(*importProgress)
			}
			send(p.bytes.Load(), p.total.Load())
		}
	})
	return func() { cancel(); sender.Wait() }
}

// removePartialDownloads removes the unfinished downloads of a previous agent process.
func removePartialDownloads(dir string) {
	left, _ := filepath.Glob(filepath.Join(dir, downloadDirPrefix+"*"))
	for _, path := range left {
		_ = os.RemoveAll(path)
	}
}
