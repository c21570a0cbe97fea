package datacmd

import (
	"context"
	"strings"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/importsource"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobinput"
	"llmos/transport/clienttransfer"
)

// importArtifactFromURL makes a node download the --from URL, and records the node, manifest digest
// and source in req.
func importArtifactFromURL(ctx context.Context, a *clibase.App, s *clibase.Session, p *dataPushFlags, req *pb.PublishArtifactRequest, bar *transferProgressBar) error {
	fetch := &pb.FetchContentRequest{Url: p.sourceURL, Sha256: p.sha256, Secret: p.secret, AsQueue: req.AsQueue}
	report := &ImportReporter{Bar: bar, Print: func(text string) { a.Eprintf("%s\n", clibase.SanitizeLine(text)) }}
	resolver := &jobinput.Resolver{API: s.ClusterServiceClient, Reporter: report}
	use := func(last *pb.FetchProgress) error {
		if notice := jobinput.DescribeOmittedFiles(last); notice != "" {
			report.Warn(notice)
		}
		req.NodeId, req.ManifestSha256, req.Source = fetch.NodeId, last.ManifestSha256, redactURL(p.sourceURL)
		if last.Source != "" {
			req.Source = strings.TrimPrefix(last.Source, importsource.VerifiedPrefix)
		}
		return nil
	}
	if !importsource.IsHub(p.sourceURL) {
		return resolver.FetchOnNode(ctx, req.Name, req.Queue, fetch, 1, use)
	}
	fetch.HubEndpoint = a.Getenv(importsource.EndpointEnv)
	return resolver.FetchOnNode(ctx, req.Name, req.Queue, fetch, jobinput.MaxImportAttempts, use)
}

// ImportReporter is a jobinput.Reporter for the terminal.
type ImportReporter struct {
	Bar   *transferProgressBar
	Print func(text string)
}

// Note prints a message, and restarts the progress bar.
func (r *ImportReporter) Note(text string) {
	r.Warn(text)
	r.Bar.restart() // a note precedes each download
}

// Warn prints a message in place of the progress bar.
func (r *ImportReporter) Warn(text string) {
	r.Bar.Clear()
	r.Print(text)
}

// Progress updates the progress bar.
func (r *ImportReporter) Progress(bytes, total int64) {
	r.Bar.update(clienttransfer.Progress{Bytes: bytes, Total: total, Moved: bytes, Wire: bytes})
}
