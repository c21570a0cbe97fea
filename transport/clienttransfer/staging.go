package clienttransfer

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"llmos/proto/util/lazyregexp"
	"llmos/transport/chunk"
)

// This file manages the staging directory, which holds the download of a pull until the download is
// complete. An interrupted pull leaves the directory behind, so that the next pull can resume.
// A marker names the destination, so that a pull of other content to it can delete the directory.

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

// openStagingDir creates or reopens the staging directory at path, for a pull to dest.
func openStagingDir(path, dest string) (*stagingDir, error) {
	if !isResumable(path) {
		if err := removeTree(path); err != nil {
			return nil, err
		}
	}
	store, err := chunk.OpenStore(path, chunk.Limits{})
	if err == nil {
		err = os.MkdirAll(filepath.Join(path, destinationMarker(dest)), 0o700)
	}
	return &stagingDir{path, store}, err
}

const destinationMarkerPrefix = "for-"

// destinationMarker returns the name of the empty directory that marks a staging directory as used by
// a pull to dest. The staging directory is next to dest or inside it, so the base name suffices.
func destinationMarker(dest string) string {
	sum := sha256.Sum256([]byte(filepath.Base(dest)))
	return destinationMarkerPrefix + hex.EncodeToString(sum[:8])
}

// removeAbandonedStaging deletes the staging directories of interrupted pulls to dest, after another
// pull to dest has succeeded. A directory that a pull to any other destination also uses is kept.
func removeAbandonedStaging(dest string) {
	if resolved, err := filepath.EvalSymlinks(dest); err == nil {
		dest = resolved
	}
	for _, parent := range []string{filepath.Dir(dest), dest} {
		entries, _ := os.ReadDir(parent) // dest can be a file
		for _, e := range entries {
			if path := filepath.Join(parent, e.Name()); e.IsDir() && isStagingPath(path) && isOnlyFor(path, dest) {
				_ = removeTree(path) // the pull itself has succeeded
			}
		}
	}
}

func isOnlyFor(staging, dest string) bool {
	entries, _ := os.ReadDir(staging)
	markers := slices.DeleteFunc(entries, func(e fs.DirEntry) bool { return !isDestinationMarker(e) })
	return len(markers) == 1 && markers[0].Name() == destinationMarker(dest)
}

func isDestinationMarker(e fs.DirEntry) bool {
	return strings.HasPrefix(e.Name(), destinationMarkerPrefix)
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
		if !isDestinationMarker(e) && os.Remove(filepath.Join(s.path, e.Name())) != nil {
			return
		}
	}
	_ = removeTree(s.path)
}
