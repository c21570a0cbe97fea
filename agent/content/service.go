package content

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"llmos/agent/checkpoint"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
	"llmos/transport/chunk"
	"llmos/transport/clienttransfer"
	"llmos/transport/dirtree"
)

const (
	uploadRetention        = chunk.ProofLifetime // how long an upload stays pinned while no artifact refers to it
	maxConcurrentTransfers = 16                  // limit on concurrent uploads, reads and imports
)

// Service implements the RPCs with which users push, pull and import content. It accepts calls only
// from servers, which have already authorized the user.
type Service struct {
	manager      *Manager
	writtenFiles WrittenFileStore
	transfers    atomic.Int32 // number of active transfers
	probes       atomic.Int32 // number of active directory probes
	imports      sharedImports
	uploadSlots  uploadSlots
	direct       clienttransfer.DirectServer
}

// NewService returns a Service backed by v and writtenFiles.
func NewService(v *Manager, writtenFiles WrittenFileStore) *Service {
	return &Service{manager: v, writtenFiles: writtenFiles}
}

// ServeDirect serves the direct connections of pushes and pulls until l is closed.
func (s *Service) ServeDirect(l net.Listener) { s.direct.Serve(l) }

// admitTransfer checks that the caller is a server and reserves a transfer slot, which done
// releases.
func (s *Service) admitTransfer(stream grpc.ServerStream) (done func(), err error) {
	if err := requireServer(stream.Context()); err != nil {
		return nil, err
	}
	if s.transfers.Add(1) > maxConcurrentTransfers {
		s.transfers.Add(-1)
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "node %s has reached its limit of %d concurrent transfers", s.manager.site.NodeName, maxConcurrentTransfers).Hint("try again in a moment")
	}
	return func() { s.transfers.Add(-1) }, nil
}

func requireServer(ctx context.Context) error {
	if id, ok := transport.PeerIdentity(ctx); !ok || id.Role != pb.MemberRole_MEMBER_ROLE_SERVER {
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "only a server can access the files of an agent through this API").
			Hint("connect to a server instead; to list the commands, run: llmos data --help")
	}
	return nil
}

// SendContent receives an upload. The content stays pinned for uploadRetention, so that the user
// can create an artifact version from it.
func (s *Service) SendContent(stream grpc.BidiStreamingServer[pb.SendContentInput, pb.SendContentOutput]) error {
	done, err := s.admitTransfer(stream)
	if err != nil {
		return err
	}
	defer done()
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	d, err := checkpoint.ParseDigest(first.GetStart().GetManifestSha256())
	if err != nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "%w", err)
	}
	var m *chunk.Manifest
	err = s.manager.repairFromUpload(stream.Context(), d, func() (err error) {
		m, err = clienttransfer.ReceiveContent(stream, first.GetStart(), s.manager.Store.Store, &s.direct)
		return err
	})
	if err != nil {
		return s.toAPIError(err)
	}
	s.scheduleUnpin(m.Digest())
	return stream.Send(&pb.SendContentOutput{Output: &pb.SendContentOutput_Whole{Whole: manifestToStat(m)}})
}

// scheduleUnpin releases the caller's pin on d after uploadRetention.
func (s *Service) scheduleUnpin(d checkpoint.Digest) {
	time.AfterFunc(uploadRetention, func() { s.manager.Store.Unpin(d) })
}

func manifestToStat(m *chunk.Manifest) *pb.ContentStat {
	files, bytes := dirtree.Measure(m)
	sum := dirtree.FilesSum(m)
	return &pb.ContentStat{Name: m.Name(), SizeBytes: bytes, Files: ClampFileCount(files), FilesSha256: sum[:]}
}

// ReadContent streams content to a server, which forwards it to the user. For a request with
// direct, ReadContent sends an offer instead.
func (s *Service) ReadContent(req *pb.ReadContentRequest, stream grpc.ServerStreamingServer[pb.ContentPart]) error {
	if req.GetDirect() { // offers have their own limit, so that an offer cannot block the client's other call
		if err := requireServer(stream.Context()); err != nil {
			return err
		}
		if len(req.GetBatch()) > 0 {
			return s.direct.OfferBatch(stream.Context(), s.manager.Store.Store, req, stream.Send)
		}
		return s.toAPIError(s.direct.OfferContent(stream.Context(), s.manager.Store.Store, req, stream.Send))
	}
	done, err := s.admitTransfer(stream)
	if err != nil {
		return err
	}
	defer done()
	if len(req.GetBatch()) > 0 {
		return clienttransfer.ServeBatch(stream.Context(), s.manager.Store.Store, req, stream.Send)
	}
	return s.toAPIError(clienttransfer.ServeContent(stream.Context(), s.manager.Store.Store, req, stream.Send))
}

// toAPIError maps store errors to the fault kinds that callers handle.
func (s *Service) toAPIError(err error) error {
	switch {
	case errors.Is(err, chunk.ErrNotFound), errors.Is(err, chunk.ErrCorrupt):
		return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "node %s has no intact copy of the content: %w", s.manager.site.NodeName, err).Hint("push the same files again")
	case errors.Is(err, chunk.ErrNoSpace):
		return fault.New(pb.ErrorKind_ERROR_KIND_NO_CAPACITY, "node %s: %w", s.manager.site.NodeName, err).Hint("to free space, delete artifacts with llmos data rm; to show the space usage, run: llmos data du")
	case errors.Is(err, chunk.ErrUnsupportedSource):
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "%w", err)
	}
	return err
}

// StatContent returns the name, size and file count of content that is complete on this node. If
// the request names an uploader, the uploader must have uploaded or imported the content.
func (s *Service) StatContent(ctx context.Context, req *pb.StatContentRequest) (*pb.ContentStat, error) {
	if err := requireServer(ctx); err != nil {
		return nil, err
	}
	d, err := checkpoint.ParseDigest(req.GetManifestSha256())
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "%w", err)
	}
	if req.GetVerify() {
		s.manager.Store.MarkSuspect(d)
	}
	uploader := req.GetUploaderId()
	if uploader != "" && !s.manager.Store.HasProof(d, uploader) { // the error must not reveal whether the node stores the content
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND,
			"node %s has no recent upload of this content from you", s.manager.site.NodeName).
			Hint("upload the files with llmos data push")
	}
	if !s.manager.Store.Has(d) {
		return nil, s.toAPIError(chunk.ErrNotFound)
	}
	m, err := s.manager.Store.Manifest(d)
	if err != nil {
		return nil, s.toAPIError(err)
	}
	stat := manifestToStat(m)
	stat.UploaderVerified = uploader != ""
	return stat, nil
}
