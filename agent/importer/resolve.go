package importer

import (
	"context"
	"os"

	"llmos/proto/importsource"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/objstore"
)

// Remote is content that an import can download.
type Remote struct {
	// Source identifies the exact content, and starts with importsource.VerifiedPrefix. It is empty
	// if the content is not known before the download.
	Source string
	// Bytes is the total size, or 0 if the size is not known before the download.
	Bytes int64
	// GGUFFile is the value of FetchProgress.gguf_file.
	GGUFFile string
	// Selection is nil unless the content is on a hub.
	Selection *pb.HubSelection
	// Download creates a file or directory in dest, and returns its name.
	Download func(ctx context.Context, dest *chunk.Import) (name string, err error)
}

// Resolve determines what a request would download. The download calls onProgress with the bytes
// received and the total size, which is 0 if unknown.
func Resolve(ctx context.Context, req *pb.FetchContentRequest, onProgress func(bytes, total int64)) (*Remote, error) {
	r := downloadRequest{
		URL:         req.GetUrl(),
		SHA256:      req.GetSha256(),
		hubEndpoint: req.GetHubEndpoint(),
		hubToken:    string(req.GetHubToken()),
		retrier:     newRetrier(),
		onProgress:  onProgress,
	}
	if req.GetOutside() {
		r.member = newMemberTransport(ctx, req.GetClusterHosts())
	}
	return resolveImport(ctx, req, r)
}

// resolveImport resolves r according to the kind of its URL.
func resolveImport(ctx context.Context, req *pb.FetchContentRequest, r downloadRequest) (*Remote, error) {
	switch {
	case importsource.IsHub(r.URL):
		return r.resolveHub(ctx, os.Getenv(importsource.EndpointEnv))
	case !req.GetAsInput():
		return &Remote{Download: r.download}, nil
	case objstore.IsExternalAddress(r.URL):
		return r.resolveS3(ctx)
	}
	return nil, invalidArgumentError("%s cannot be a job input", redactURL(r.URL)).Hint("use an hf or s3 URL, or import the file with llmos data push --from")
}
