package inspectcmd

import (
	"context"
	"path"
	"slices"
	"time"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/datacmd"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/dirtree"
)

// downloadWrittenFiles downloads the files of all attempts into the directory dest.
func downloadWrittenFiles(ctx context.Context, a *clibase.App, s *clibase.Session, timeout time.Duration, files *pb.CollectFilesResponse,
	dest string) error {
	tree, err := mergeAttempts(files, func(ref *pb.ArtifactRef) (*dirtree.Tree, error) {
		return datacmd.ReadWrittenFiles(ctx, s, timeout, ref, files.Queue)
	})
	if err == nil {
		err = s.DiagnoseError(datacmd.Download(ctx, a, tree, dest, false))
	}
	if err != nil {
		return err
	}
	a.ReportDownload(dest)
	a.PrintWarnings(files.Warnings)
	if files.Incomplete {
		return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "%s lacks some files that %s wrote", dest, files.JobId).
			Hint("if a node with the missing files returns, repeat the command with --force")
	}
	return nil
}

// mergeAttempts returns the latest version of each file. If it cannot read an earlier attempt, it adds a warning to
// files and marks them as incomplete.
func mergeAttempts(files *pb.CollectFilesResponse, read func(*pb.ArtifactRef) (*dirtree.Tree, error)) (*dirtree.Tree, error) {
	merged := dirtree.NewMerger("")
	for position, ref := range slices.Backward(slices.Concat(files.Earlier, []*pb.ArtifactRef{files.Artifact})) {
		isReplaced := map[string]bool{} // by a later attempt
		for _, r := range files.Replaced {
			isReplaced[path.Clean(r.Path)] = isReplaced[path.Clean(r.Path)] || position < int(r.Versions)
		}
		tree, err := read(ref)
		if err == nil {
			_, err = merged.Add(".", tree.Select(func(e *dirtree.Entry) bool { return !isReplaced[e.Path] }), nil)
		}
		if err != nil && ref == files.Artifact {
			return nil, err
		} else if err != nil {
			files.Warnings = append(files.Warnings, "cannot download the files of an earlier attempt: "+err.Error())
			files.Incomplete = true
		}
	}
	return &merged.Tree, nil
}
