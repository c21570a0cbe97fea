//go:build !linux

package dirarchive

import (
	"errors"
	"io/fs"
	"os"
)

// Only agents track changes and use overlays, and agents run on Linux.

func identify(fs.FileInfo) fileIdentity { return fileIdentity{links: 1} }

func readOverlayXattrs(*os.Root, string) (map[string]string, error) {
	return nil, errors.ErrUnsupported
}

func writeOverlayXattrs(*os.Root, string, map[string]string) error { return errors.ErrUnsupported }

func createWhiteout(*os.Root, string) error { return errors.ErrUnsupported }
