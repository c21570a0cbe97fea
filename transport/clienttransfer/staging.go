package clienttransfer

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"llmos/proto/lazyregexp"
	"llmos/transport/chunk"
)

// This file manages the staging directory, which holds the download of a pull until the download is
// complete. An interrupted pull leaves the directory behind, so that the next pull can resume.

// extractedDirName is the subdirectory of a staging directory that receives the complete files.
const extractedDirName = "out"

// stagingNamePattern matches the results of stagingName. These names are reserved: a push skips
// them.
var stagingNamePattern = lazyregexp.New(`^\.llmos-[0-9a-f]{16}$`)

// stagingName returns the name of the temporary files and directories of a pull of content d.
func stagingName(d chunk.Digest) string { return ".llmos-" + d.String()[:16] }

// isStagingPath reports whether the last element of path is a temporary name of any pull.
func isStagingPath(path string) bool { return stagingNamePattern().MatchString(filepath.Base(path)) }

// stagingDir is an open staging directory.
type stagingDir struct {
	path  string
	store *chunk.Store
}

// openStagingDir creates or reopens the staging directory at path.
func openStagingDir(path string) (*stagingDir, error) {
	if !isResumable(path) {
		if err := removeTree(path); err != nil {
			return nil, err
		}
	}
	store, err := chunk.OpenStore(path, chunk.Limits{})
	return &stagingDir{path, store}, err
}

// isResumable reports whether path is a staging directory with an intact store. The store is not
// intact after extraction has started, because extraction moves files out of the store.
func isResumable(path string) bool {
	if !isRealDir(path) {
		return false
	}
	entries, err := os.ReadDir(path)
	return err == nil && !slices.ContainsFunc(entries, func(e fs.DirEntry) bool {
		return !e.IsDir() || strings.HasPrefix(e.Name(), extractedDirName)
	})
}

// extract converts the complete content d to files, and calls install with the directory that
// contains the files. It then removes the staging directory.
func (s *stagingDir) extract(d chunk.Digest, install func(dir string) error) error {
	dir := filepath.Join(s.path, extractedDirName)
	err := s.store.MoveOut(d, dir)
	if err == nil {
		err = install(dir)
	}
	return errors.Join(err, removeTree(s.path))
}

// removeIfEmpty removes the staging directory unless the directory holds a partial download.
func (s *stagingDir) removeIfEmpty() {
	entries, _ := os.ReadDir(s.path)
	for _, e := range entries {
		_ = os.Remove(filepath.Join(s.path, e.Name()))
	}
	_ = os.Remove(s.path)
}
