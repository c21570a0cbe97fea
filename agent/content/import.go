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
)

// FetchContent downloads a URL into the store, so that the user can create an artifact version from
// the content. Only the imports of job inputs share downloads. Every call reuses the files that
// earlier imports of the queue have stored.
func (s *Service) FetchContent(req *pb.FetchContentRequest, stream grpc.ServerStreamingServer[pb.FetchProgress]) error {
	ctx := stream.Context()
	if err := requireTransferServer(ctx); err != nil {
		return err
	}
	defer s.imports.calls.Add(-1)
	if s.imports.calls.Add(1) > maxImportCalls {
		return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "node %s has reached its limit of %d concurrent imports", s.manager.site.NodeName, maxImportCalls).Hint("try again in a moment")
	}
	var progress atomic.Pointer[importProgress] // replaced if the call joins a shared download
	progress.Store(&importProgress{})
	remote, err := importer.Resolve(ctx, req, func(bytes, total int64) { progress.Load().set(bytes, total) })
	if err != nil {
		return err
	}
	if req.GetAsInput() && req.GetResolveOnly() {
		return stream.Send(&pb.FetchProgress{BytesTotal: remote.Bytes, Source: remote.Source, GgufFile: remote.GGUFFile, HubSelection: remote.Selection})
	}
	var m *chunk.Manifest
	add := func() (*chunk.Manifest, error) { return s.addRemoteContent(stream, req, remote) }
	stopReports := reportProgress(stream, &progress)
	if req.GetAsInput() {
		// The queue is part of the key, because another queue may lack access to the remote content.
		m, err = s.imports.run(ctx, req.GetAsQueue()+" "+remote.Source, &progress, s.manager.Store.Has, add)
	} else {
		m, err = add()
	}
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

// reportProgress periodically sends the progress to stream until stop is called.
func reportProgress(stream grpc.ServerStreamingServer[pb.FetchProgress], progress *atomic.Pointer[importProgress]) (stop func()) {
	ctx, cancel := context.WithCancel(stream.Context())
	var sender sync.WaitGroup
	sender.Go(func() {
		for ctxtime.Sleep(ctx, downloadProgressInterval) == nil {
			p := progress.Load()
			// A closed stream also cancels the download.
			_ = stream.Send(&pb.FetchProgress{Bytes: p.bytes.Load(), BytesTotal: p.total.Load()})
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
