package content

import (
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"

	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
)

const (
	// prefix of temporary download directories inside the store's directory
	downloadDirPrefix        = ".download-"
	downloadProgressInterval = 500 * time.Millisecond
)

// FetchContent downloads a URL into the store, so that the user can create an artifact version from
// the content. Every call downloads all bytes into a new directory, so an import never yields data
// from another call.
func (s *Service) FetchContent(req *pb.FetchContentRequest, stream grpc.ServerStreamingServer[pb.FetchProgress]) error {
	done, err := s.admitTransfer(stream)
	if err != nil {
		return err
	}
	defer done()
	dir, err := os.MkdirTemp(s.manager.dir, downloadDirPrefix)
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	var mu sync.Mutex
	last := time.Time{}
	onProgress := func(bytes, total int64) {
		mu.Lock()
		defer mu.Unlock()
		if now := time.Now(); now.Sub(last) >= downloadProgressInterval {
			last = now
			// A closed stream also cancels the download.
			_ = stream.Send(&pb.FetchProgress{Bytes: bytes, BytesTotal: total})
		}
	}
	name, err := download(stream.Context(), downloadRequest{URL: req.GetUrl(), SHA256: req.GetSha256(), maxBytes: usableDiskBytes(dir), externalOnly: req.GetOutside(), onProgress: onProgress}, dir)
	if err != nil {
		return err
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	m, err := s.manager.Store.Add(stream.Context(), chunk.Source{Root: root, Path: name, OwnerUID: -1})
	if err != nil {
		return s.toAPIError(err)
	}
	d := m.Digest()
	s.scheduleUnpin(d)
	if err := s.manager.Store.RecordProof(d, req.GetUploaderId()); err != nil {
		return s.toAPIError(err)
	}
	return stream.Send(&pb.FetchProgress{Bytes: m.TotalSize(), BytesTotal: m.TotalSize(), Whole: manifestToStat(m), ManifestSha256: d[:]})
}

// usableDiskBytes returns 90% of the free space on the file system of dir.
func usableDiskBytes(dir string) int64 {
	var st unix.Statfs_t
	if unix.Statfs(dir, &st) != nil {
		return 0
	}
	return int64(st.Bavail) * st.Bsize / 10 * 9
}

// removePartialDownloads removes the unfinished downloads of a previous agent process.
func removePartialDownloads(dir string) {
	left, _ := filepath.Glob(filepath.Join(dir, downloadDirPrefix+"*"))
	for _, path := range left {
		_ = os.RemoveAll(path)
	}
}
