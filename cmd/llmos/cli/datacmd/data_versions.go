package datacmd

import (
	"context"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
)

const versionPageSize = 1000

// ListArtifacts returns the named artifact with all its versions, or all artifacts if name is empty.
// It requests the versions of a named artifact in pages, because the outputs of large arrays can
// exceed the size limit of a message.
func ListArtifacts(ctx context.Context, s *clibase.Session, name, queue string) (*pb.ListArtifactsResponse, error) {
	return listAllPages(ctx, s, &pb.ListArtifactsRequest{Name: name, AsQueue: queue})
}

func listAllPages(ctx context.Context, s *clibase.Session, req *pb.ListArtifactsRequest) (*pb.ListArtifactsResponse, error) {
	req.VersionLimit = versionPageSize
	list, err := s.ListArtifacts(ctx, req)
	if err != nil {
		return nil, err
	}
	for list.More {
		view := list.Artifacts[0]
		req.BeforeVersion = view.Versions[len(view.Versions)-1].Version
		page, err := s.ListArtifacts(ctx, req)
		if err != nil {
			return nil, err
		}
		view.Versions = append(view.Versions, page.Artifacts[0].Versions...)
		list.UnreachableVersions = append(list.UnreachableVersions, page.UnreachableVersions...)
		list.More = page.More
	}
	return list, nil
}
