//go:build !linux

package dirtree

import (
	"errors"
	"os"
)

func readOverlayXattrs(*ListedEntry) (string, error)    { return "", errors.ErrUnsupported }
func writeOverlayXattrs(*os.Root, string, string) error { return errors.ErrUnsupported }
func createWhiteout(*os.Root, string) error             { return errors.ErrUnsupported }
