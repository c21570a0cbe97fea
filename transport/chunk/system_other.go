//go:build !linux

package chunk

import (
	"errors"
	"os"
)

// On macOS and Windows, the CLI opens no store. The operations in this file are optimizations, and each
// caller falls back to plain reads and writes.

const canSyncFileSystem = false

func syncFileSystem(*os.Root) error                   { return errors.ErrUnsupported }
func cloneFile(_, _ *os.File) error                   { return errors.ErrUnsupported }
func startWriteback(*os.File, int64, int64)           {}
func startReadahead(*os.File, int64, int64)           {}
func seekData(*os.File, int64) (int64, error)         { return 0, errors.ErrUnsupported }
func allocateRange(*os.File, int64, int64) error      { return errors.ErrUnsupported }
func punchHole(*os.File, int64, int64) error          { return errors.ErrUnsupported }
func tmpfsFreeBytes(*os.File) (int64, bool)           { return 0, false }
func linkAt(*os.File, string, *os.File, string) error { return errors.ErrUnsupported }
func linkToPath(*os.File, string, string) error       { return errors.ErrUnsupported }
func hardLinkOpenFile(*os.File, string) error         { return errors.ErrUnsupported }
func isUnusedFile(_, _ string) bool                   { return false }
func setStoreXattr(*os.Root, string, string) bool     { return false }
func hasStoreXattr(*os.File) bool                     { return false }
