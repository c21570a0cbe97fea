package content

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"llmos/agent/checkpoint"
	"llmos/agent/exec/container"
	"llmos/agent/image"
	"llmos/agent/importer"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/registryauth"
	"llmos/proto/taskconventions"
	"llmos/transport/chunk"
)

// imagePinTime is short, because an image that the node evicts before the servers list it is imported again.
const imagePinTime = 10 * time.Second

// ImportImage resolves an image with the rights of a queue, and stores the architectures that the cluster lacks.
func (s *Service) ImportImage(req *pb.ImportImageRequest, stream grpc.ServerStreamingServer[pb.ImportImageProgress]) error {
	if err := requireServer(stream.Context()); err != nil {
		return err
	}
	images, err := s.importImage(req, stream)
	if problem, isProblem := errors.AsType[*image.Problem](err); isProblem && stream.Context().Err() == nil {
		return stream.Send(&pb.ImportImageProgress{Problem: problem.Message, IsTransient: problem.IsTransient})
	}
	if err != nil {
		return s.toAPIError(err)
	}
	return stream.Send(&pb.ImportImageProgress{Images: images})
}

func (s *Service) importImage(
	req *pb.ImportImageRequest, stream grpc.ServerStreamingServer[pb.ImportImageProgress],
) (images []*pb.StoredImage, err error) {
	ctx, cancel := context.WithTimeout(stream.Context(), image.ResolveTimeout)
	defer cancel()
	repository, err := s.openRepository(ctx, req)
	if err != nil {
		return nil, err
	}
	referenceTo := func(digest string) string { return taskconventions.ImageRepository(req.Image) + "@" + digest }
	if len(req.Known) > 0 {
		digest, _ := repository.Digest(ctx) // Resolve reports an error
		images = findKnownImages(req, func(o *pb.ImageOrigin) bool { return o.Reference == referenceTo(digest) })
		if len(images) == len(req.Architectures) {
			return images, nil
		}
	}
	digest, found, err := repository.Resolve(ctx, req.Architectures)
	if problem, _ := errors.AsType[*image.Problem](err); problem != nil && problem.IsTransient {
		// The queue keeps the images that it has imported while their registry is unavailable.
		images = findKnownImages(req, func(o *pb.ImageOrigin) bool { return o.Name == req.Image || o.Reference == req.Image })
		if len(images) > 0 {
			return images, nil
		}
	}
	if err != nil {
		return nil, err
	}
	images = nil
	for _, remote := range found {
		stored, err := s.storeImage(req, remote, stream)
		if err != nil {
			return nil, err
		}
		stored.Origin = &pb.ImageOrigin{Name: req.Image, Reference: referenceTo(digest), Architecture: remote.Architecture,
			Digest: remote.Digest}
		images = append(images, stored)
	}
	return images, nil
}

func (s *Service) openRepository(ctx context.Context, req *pb.ImportImageRequest) (*image.Repository, error) {
	access := container.RegistryAccess{IsRestricted: req.Confined && !s.manager.site.SharesRegistryLogins(req.Queue)}
	if req.RegistryLogins != nil {
		var err error
		if access.Logins, err = registryauth.Parse(req.RegistryLogins); err != nil {
			return nil, &image.Problem{Message: "secret " + registryauth.SecretName + " is " + err.Error()}
		}
	}
	r := &image.Repository{Image: req.Image, Queue: req.Queue, Transport: importer.Transport(ctx, req.Confined, req.ClusterHosts)}
	r.Login = access.FindLogin(ctx, req.Image, func(text string) { s.manager.Log().Warn(text, "image", req.Image) })
	return r, nil
}

// findKnownImages returns the newest matching image of each requested architecture. The images have the same reference.
func findKnownImages(req *pb.ImportImageRequest, matches func(*pb.ImageOrigin) bool) (images []*pb.StoredImage) {
	for _, architecture := range req.Architectures {
		i := slices.IndexFunc(req.Known, func(known *pb.StoredImage) bool {
			isSameImage := len(images) == 0 || known.Origin.GetReference() == images[0].Origin.Reference
			return known.Origin.GetArchitecture() == architecture && isSameImage && matches(known.Origin)
		})
		if i < 0 {
			continue
		}
		images = append(images, proto.CloneOf(req.Known[i]))
		if !strings.Contains(req.Image, "@") {
			images[len(images)-1].Origin.Name = req.Image
		}
	}
	return images
}

// storeImage imports one architecture, unless the cluster has it. The content stays pinned until the servers can have recorded it.
func (s *Service) storeImage(
	req *pb.ImportImageRequest, remote *image.Remote, stream grpc.ServerStreamingServer[pb.ImportImageProgress],
) (*pb.StoredImage, error) {
	if known := findKnownImages(req, func(o *pb.ImageOrigin) bool { return o.Digest == remote.Digest }); len(known) > 0 {
		return known[0], nil
	}
	ctx := stream.Context()
	progress := &importProgress{}
	key := strings.Join([]string{req.Queue, taskconventions.ImageRepository(req.Image), remote.Digest}, " ")
	stopReports := s.imports.reportProgress(ctx, key, progress, func(bytes, total int64) {
		_ = stream.Send(&pb.ImportImageProgress{Bytes: bytes, BytesTotal: total})
	})
	defer stopReports()
	m, err := s.imports.run(ctx, key, progress, s.manager.Store.Has, func() (*chunk.Manifest, error) {
		o := image.ImportOptions{Store: s.manager.Store.Store, OnProgress: progress.set}
		if previous := s.openPreviousImage(req, remote.Architecture); previous != nil {
			defer previous.Close()
			o.Previous = previous
		}
		m, err := remote.Import(ctx, o)
		if errors.Is(err, checkpoint.ErrNoSpace) && s.manager.EvictIdleCopies() {
			m, err = remote.Import(ctx, o)
		}
		if err == nil {
			context.AfterFunc(ctx, func() { time.AfterFunc(imagePinTime, func() { s.manager.Store.Unpin(m.Digest()) }) })
		}
		return m, err
	})
	if err != nil {
		return nil, err
	}
	d := m.Digest()
	stat := manifestToStat(m)
	return &pb.StoredImage{ManifestSha256: d[:], SizeBytes: stat.SizeBytes, Files: stat.Files, IsOnNode: true}, nil
}

// openPreviousImage returns the newest known image that this node stores, or nil.
func (s *Service) openPreviousImage(req *pb.ImportImageRequest, architecture string) *chunk.Content {
	for _, known := range req.Known {
		d, err := checkpoint.ParseDigest(known.ManifestSha256)
		if err != nil || known.Origin.GetArchitecture() != architecture || !s.manager.Store.Has(d) {
			continue
		}
		if c, err := s.manager.Store.Store.Open(d); err == nil {
			return c
		}
	}
	return nil
}
