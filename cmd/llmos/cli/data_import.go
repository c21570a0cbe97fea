package cli

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"strings"

	"llmos/proto/fault"
	"llmos/proto/humanize"
	"llmos/proto/importsource"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/clienttransfer"
)

// This file makes a node download remote content.

// maxImportAttempts limits the nodes that an import tries.
const maxImportAttempts = 3

// importArtifactFromURL makes a node download the --from URL, and records the node, manifest digest
// and source in req.
func (a *app) importArtifactFromURL(ctx context.Context, s *session, p *dataPushFlags, req *pb.PublishArtifactRequest, bar *transferProgressBar) error {
	fetch := &pb.FetchContentRequest{Url: p.sourceURL, Sha256: p.sha256, Secret: p.secret, AsQueue: req.AsQueue}
	use := func(last *pb.FetchProgress) error {
		if notice := describeOmittedFiles(p.sourceURL, last); notice != "" {
			bar.clear()
			a.eprintf("%s\n", sanitizeLine(notice))
		}
		req.NodeId, req.ManifestSha256, req.Source = fetch.NodeId, last.ManifestSha256, redactURL(p.sourceURL)
		if last.Source != "" {
			req.Source = strings.TrimPrefix(last.Source, importsource.VerifiedPrefix)
		}
		return nil
	}
	if !importsource.IsHub(p.sourceURL) {
		return a.fetchOnNode(ctx, s, req.Name, req.Queue, fetch, 1, bar, use)
	}
	fetch.HubEndpoint = a.getenv(importsource.EndpointEnv)
	return a.fetchOnNode(ctx, s, req.Name, req.Queue, fetch, maxImportAttempts, bar, use)
}

// describeOmittedFiles returns a notice about the files of a hub repository that a node omits, or about
// a node that may select the wrong files. It returns "" if neither applies.
func describeOmittedFiles(url string, reported *pb.FetchProgress) string {
	repo, err := importsource.ParseRepo(url)
	selection := reported.GetHubSelection()
	switch {
	case err != nil:
		return ""
	case selection == nil && repo.Subpath != "":
		return fmt.Sprintf("warning: the importing node runs an older llmos release, which reads %s/%s as a revision and selects no path; upgrade the agents, and run the command again", repo.Revision, repo.Subpath)
	case repo.Dataset:
		return ""
	case selection == nil:
		return fmt.Sprintf("warning: %s may lack weight files, because the importing node runs an older llmos release that also omits files that are not duplicates; upgrade the agents, and run the command again", url)
	case selection.OmittedFiles == 0:
		return ""
	}
	return fmt.Sprintf("omitted %s with duplicate weights (%s): %s; to get all files, use %s", humanize.Plural(int(selection.OmittedFiles), "file"),
		humanize.CompactBytes(selection.OmittedBytes), strings.Join(selection.OmittedPaths, ", "), quoteShellWord(selection.AllFilesUrl))
}

// fetchOnNode runs fetch for an artifact on a node, and passes the node's last message to use. If the node
// fails or cannot reach the source, another node is tried. Equal requests select the same nodes in the
// same order, so that they can share a download. queue is the queue of a new artifact, or "".
func (a *app) fetchOnNode(ctx context.Context, s *session, artifact, queue string, fetch *pb.FetchContentRequest, attempts int, bar *transferProgressBar, use func(*pb.FetchProgress) error) error {
	key := importPlacementKey(fetch.Url)
	choose := &pb.PreparePushRequest{Name: artifact, AsQueue: fetch.AsQueue, Queue: queue, ManifestSha256: key[:]}
	for attempt := 1; ; attempt++ {
		choose.Incremental = attempt == 1 // a node with the newest version can skip unchanged files
		to, err := s.PreparePush(ctx, choose)
		if err != nil {
			return err
		}
		fetch.NodeId = to.NodeId
		last, err := receiveFetchResult(ctx, s, fetch, to.NodeName, bar)
		if err == nil {
			err = use(last)
		}
		kind := fault.Kind(err)
		if err == nil || attempt == attempts || ctx.Err() != nil || exitCodeByKind[kind] != exitUnavailable && kind != pb.ErrorKind_ERROR_KIND_NO_CAPACITY {
			return err
		}
		bar.clear()
		a.eprintf("the import failed on node %s; retrying: %s\n", sanitizeLine(to.NodeName), sanitizeLine(fault.From(err).Fault.Message))
		choose.AvoidNodeIds = append(choose.AvoidNodeIds, to.NodeId)
	}
}

// importPlacementKey returns the value by which the server selects a node for an import. All revisions
// and parts of a repository have the same key, because they share files.
func importPlacementKey(url string) [sha256.Size]byte {
	if repo, err := importsource.ParseRepo(url); err == nil {
		url = importsource.Repo{Dataset: repo.Dataset, Org: repo.Org, Name: repo.Name}.String()
	}
	return sha256.Sum256([]byte(url))
}

// receiveFetchResult runs fetch, shows its progress, and returns the last message.
func receiveFetchResult(ctx context.Context, s *session, fetch *pb.FetchContentRequest, nodeName string, bar *transferProgressBar) (*pb.FetchProgress, error) {
	stream, err := s.FetchContent(ctx, fetch)
	if err != nil {
		return nil, err
	}
	for {
		reported, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			err = fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "node %s closed the connection before the download was complete", nodeName)
		}
		switch {
		case err != nil:
			return nil, fault.Crossed(err, false)
		case reported.Source != "", reported.Whole != nil && !fetch.AsInput:
			return reported, nil
		case reported.Whole != nil, fetch.ResolveOnly:
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "node %s runs an older version of llmos that cannot import job inputs", nodeName).Hint("upgrade every server, then the agents")
		}
		bar.update(clienttransfer.Progress{Bytes: reported.Bytes, Total: reported.BytesTotal, Moved: reported.Bytes, Wire: reported.Bytes})
	}
}
