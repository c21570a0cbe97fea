package datacmd

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/volumes"
	"llmos/transport/dirtree"
)

// This file implements `llmos volume pull`.

const newDirectoryHint = "name a new directory: llmos volume pull NAME DIR"

// pulledVolume is the JSON output of `llmos volume pull`.
type pulledVolume struct {
	Volume  string `json:"volume"`
	Version uint64 `json:"version"`
	Path    string `json:"path"`
}

func volumePullCommand(a *clibase.App) *cobra.Command {
	var f volumeFlags
	cmd := &cobra.Command{
		Use: "pull NAME [DIR]", Short: "Download the files of a volume",
		Args: clibase.RequireArgCount(1, 2, "a volume and an optional directory"),
		Long: `Download the files of a volume into the new directory DIR, which defaults to the volume's name. The
directory appears only after the download is complete.

While a task uses the volume, select a version with --version. To list the versions, run "llmos volume ls NAME".`,
		Example: "  llmos volume pull mlflow\n  llmos volume pull mlflow --version 3 old-mlflow",
	}
	f.addFlags(cmd, volumeQueueUsage)
	number := cmd.Flags().Uint64("version", 0, "download the stored version `N` (default: the newest files)")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) == 2 {
			dir, err := parseNewDirectory(args[1])
			if err != nil {
				return err
			}
			args[1] = dir
		}
		return withVolume(a, cmd, &f, args[0], func(s *clibase.Session, view *pb.VolumeView, index uint64) error {
			version, err := volumes.SelectVersion(view, *number)
			if clibase.ConflictAt(err, "version") != "" {
				return fault.From(err).Hint("to download the last stored files, add: --version %d", view.Volume.Version).At("", 0)
			} else if err != nil {
				return err
			}
			result := pulledVolume{Volume: view.Volume.Definition.Name, Version: version.GetVersion(), Path: view.Volume.Definition.Name}
			if len(args) == 2 {
				result.Path = args[1]
			}
			if result.Path, err = a.AbsPath(result.Path); err != nil {
				return err
			}
			if err := downloadVolume(cmd.Context(), a, s, version, index, result.Path); err != nil {
				return err
			}
			if f.output.JSON {
				return a.PrintJSONValue(result)
			}
			a.PrintData("%s\n", result.Path)
			return nil
		})
	}
	return cmd
}

// parseNewDirectory removes the trailing separators of path. It does not clean the path, because ".." after
// a symbolic link does not cancel the link.
func parseNewDirectory(path string) (string, error) {
	trimmed := strings.TrimRightFunc(path, func(r rune) bool { return r == '/' || r == filepath.Separator })
	if _, name := filepath.Split(trimmed); name == "" || name == "." || name == ".." {
		return "", clibase.InvalidInputf("%s is not the name of a new directory", fault.Quoted(path)).Hint(newDirectoryHint)
	}
	return trimmed, nil
}

// downloadVolume writes the files of a version into the new directory dest. A nil version has no files.
func downloadVolume(ctx context.Context, a *clibase.App, s *clibase.Session, version *pb.ArtifactVersion, index uint64, dest string) error {
	if _, err := os.Lstat(dest); !errors.Is(err, fs.ErrNotExist) {
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s already exists", dest).Hint(newDirectoryHint)
	}
	tree, err := OpenVolumeVersion(ctx, s, version, index)
	if err == nil {
		err = Download(ctx, a, tree.SubDir(taskconventions.VolumeDataDir), dest, false)
	}
	return err
}

// OpenVolumeVersion returns the entries of a stored version of a volume. A nil version has none.
func OpenVolumeVersion(ctx context.Context, s *clibase.Session, version *pb.ArtifactVersion, index uint64) (*dirtree.Tree, error) {
	if version == nil {
		return &dirtree.Tree{}, nil
	}
	return ReadVersion(ctx, s, version, "", index, dirtree.ReadVolume)
}
