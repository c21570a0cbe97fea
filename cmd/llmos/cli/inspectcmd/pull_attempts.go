package inspectcmd

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/datacmd"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// downloadWrittenFiles downloads the files of all attempts into the existing directory dest.
func downloadWrittenFiles(ctx context.Context, a *clibase.App, s *clibase.Session, timeout time.Duration, files *pb.CollectFilesResponse,
	dest string) error {
	quiet := *a
	quiet.Out = io.Discard
	download := func(ref *pb.ArtifactRef, to string) error {
		if err := os.MkdirAll(to, 0o755); err != nil {
			return err
		}
		flags := datacmd.DataPullFlags{Force: true, Name: filepath.Base(to)}
		flags.Queue = files.Queue
		return datacmd.DownloadArtifact(ctx, &quiet, s, timeout, &flags, ref, filepath.Dir(to))
	}
	if err := mergeAttempts(ctx, files, dest, download); err != nil {
		return err
	}
	// These exist only for a shell or notebook.
	_ = os.Remove(filepath.Join(dest, taskconventions.WrittenFilesLayout))
	_ = os.RemoveAll(filepath.Join(dest, taskconventions.WrittenPackagesDir))
	a.ReportDownload(dest)
	a.PrintWarnings(files.Warnings)
	if files.Incomplete {
		return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "%s lacks some files that %s wrote", dest, files.JobId).
			Hint("if a node with the missing files returns, repeat the command with --force")
	}
	return nil
}

// mergeAttempts puts the latest version of each file into dest. If it cannot download an earlier
// attempt, it adds a warning to files and marks them as incomplete.
func mergeAttempts(ctx context.Context, files *pb.CollectFilesResponse, dest string, download func(ref *pb.ArtifactRef, to string) error) error {
	if len(files.Earlier) == 0 && len(files.Replaced) == 0 {
		return download(files.Artifact, dest)
	}
	tmp, err := os.MkdirTemp(dest, ".llmos-pull-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(tmp)
	merged := filepath.Join(tmp, "merged")
	if err := download(files.Artifact, merged); err != nil {
		return err
	}
	if err := removeReplacedPaths(merged, files.Replaced, len(files.Earlier)); err != nil {
		return err
	}
	for i := len(files.Earlier) - 1; i >= 0 && ctx.Err() == nil; i-- {
		earlier := filepath.Join(tmp, strconv.Itoa(i))
		if err := download(files.Earlier[i], earlier); err != nil {
			files.Warnings = append(files.Warnings, "cannot download the files of an earlier attempt: "+err.Error())
			files.Incomplete = true
			continue
		}
		if err := removeReplacedPaths(earlier, files.Replaced, i); err != nil {
			return err
		}
		if err := moveEntries(earlier, merged, false); err != nil {
			return err
		}
		if err := os.RemoveAll(earlier); err != nil {
			return err
		}
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	return moveEntries(merged, dest, true)
}

// removeReplacedPaths deletes the files that a later attempt has replaced from the download of a version.
// position is 0 for the oldest version.
func removeReplacedPaths(dir string, replaced []*pb.ReplacedPath, position int) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	for _, r := range replaced {
		if _, err := root.Lstat(r.Path); err != nil || position >= int(r.Versions) {
			continue
		}
		if err := root.RemoveAll(r.Path); err != nil {
			return err
		}
	}
	return nil
}

// moveEntries moves the contents of the directory from into to. It replaces an existing file only if
// overwrite is true, and never replaces a directory.
func moveEntries(from, to string, overwrite bool) error {
	entries, err := os.ReadDir(from)
	if err != nil {
		return err
	}
	for _, e := range entries {
		source, target := filepath.Join(from, e.Name()), filepath.Join(to, e.Name())
		existing, err := os.Lstat(target)
		switch {
		case err == nil && existing.IsDir() && e.IsDir():
			err = moveEntries(source, target, overwrite)
		case err != nil || overwrite:
			err = os.Rename(source, target)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
