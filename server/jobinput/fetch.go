package jobinput

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"llmos/proto/fault"
	"llmos/proto/importsource"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/shellword"
	"llmos/proto/util/humanize"
)

// This file makes a node download remote content.

// MaxImportAttempts limits the nodes that an import tries.
const MaxImportAttempts = 3

// DescribeOmittedFiles returns a notice about the files of a hub repository that a node omits, or "" if it omits none.
func DescribeOmittedFiles(reported *pb.FetchProgress) string {
	selection := reported.GetHubSelection()
	if selection.GetOmittedFiles() == 0 {
		return ""
	}
	return fmt.Sprintf("omitted %s with duplicate weights (%s): %s; to get all files, use %s", humanize.Plural(int(selection.OmittedFiles), "file"),
		humanize.CompactBytes(selection.OmittedBytes), strings.Join(selection.OmittedPaths, ", "), shellword.Quote(selection.AllFilesUrl))
}

// FetchOnNode runs fetch for an artifact on a node, and passes the node's last message to use. If the node
// fails or cannot reach the source, another node is tried. Equal requests select the same nodes in the
// same order, so that they can share a download. queue is the queue of a new artifact, or "".
func (r *Resolver) FetchOnNode(ctx context.Context, artifact, queue string, fetch *pb.FetchContentRequest, attempts int, use func(*pb.FetchProgress) error) error {
	key := importPlacementKey(fetch.Url)
	choose := &pb.PreparePushRequest{Name: artifact, AsQueue: fetch.AsQueue, Queue: queue, ManifestSha256: key[:]}
	for attempt := 1; ; attempt++ {
		choose.Incremental = attempt == 1 // a node with the newest version can skip unchanged files
		to, err := r.API.PreparePush(ctx, choose)
		if err != nil {
			return err
		}
		fetch.NodeId = to.NodeId
		last, err := r.receiveFetchResult(ctx, fetch, to.NodeName)
		if err == nil {
			err = use(last)
		}
		if err == nil || attempt == attempts || ctx.Err() != nil || !anotherNodeMayHelp(err) {
			return err
		}
		r.notef("the import failed on node %s; retrying: %s", to.NodeName, fault.From(err).Fault.Message)
		choose.AvoidNodeIds = append(choose.AvoidNodeIds, to.NodeId)
	}
}

func anotherNodeMayHelp(err error) bool {
	return slices.Contains([]pb.ErrorKind{
		pb.ErrorKind_ERROR_KIND_NOT_LEADER,
		pb.ErrorKind_ERROR_KIND_UNAVAILABLE,
		pb.ErrorKind_ERROR_KIND_UNKNOWN,
		pb.ErrorKind_ERROR_KIND_TIMEOUT,
		pb.ErrorKind_ERROR_KIND_NO_CAPACITY,
	}, fault.Kind(err))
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
func (r *Resolver) receiveFetchResult(ctx context.Context, fetch *pb.FetchContentRequest, nodeName string) (*pb.FetchProgress, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := r.API.FetchContent(ctx, fetch)
	if err != nil {
		return nil, err
	}
	for {
		reported, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			err = fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "node %s closed the connection before the download was complete", nodeName)
		}
		if err != nil {
			return nil, fault.Crossed(err, false)
		}
		if reported.Source != "" || reported.Whole != nil {
			return reported, nil
		}
		r.Reporter.Progress(reported.Bytes, reported.BytesTotal)
	}
}
