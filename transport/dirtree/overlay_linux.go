package dirtree

import (
	"errors"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// This file reads and writes the special entries of an overlay's upper layer.

func readOverlayXattrs(e *ListedEntry) (xattrs string, err error) {
	f, err := e.Open()
	if err != nil {
		return "", err
	}
	defer f.Close()
	var value [unix.PathMax]byte
	for _, attr := range overlayXattrs {
		n, err := unix.Fgetxattr(int(f.Fd()), attr, value[:])
		if errors.Is(err, unix.ENODATA) {
			continue
		}
		if err != nil {
			return "", err
		}
		xattrs = appendXattr(xattrs, attr, string(value[:n]))
	}
	return xattrs, nil
}

func writeOverlayXattrs(dir *os.Root, name, xattrs string) error {
	for line := range strings.Lines(xattrs) {
		attr, value := parseXattr(line)
		if !slices.Contains(overlayXattrs, attr) {
			continue
		}
		f, err := dir.Open(name)
		if err != nil {
			return err
		}
		if err := errors.Join(unix.Fsetxattr(int(f.Fd()), attr, []byte(value), 0), f.Close()); err != nil {
			return err
		}
	}
	return nil
}

func createWhiteout(dir *os.Root, name string) error {
	f, err := dir.Open(".")
	if err != nil {
		return err
	}
	defer f.Close()
	return unix.Mknodat(int(f.Fd()), name, unix.S_IFCHR, 0)
}

func parseXattr(line string) (attr, value string) {
	attr, quoted, _ := strings.Cut(strings.TrimSpace(line), "=")
	value, _ = strconv.Unquote(quoted) // an invalid value is empty
	return attr, value
}
