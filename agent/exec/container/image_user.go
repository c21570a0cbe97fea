package container

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"syscall"

	"github.com/moby/sys/user"
)

// This file resolves the user of a container. An image names the user by name or number, and the
// image's /etc/passwd and /etc/group define the names.

// ImageUser holds the numeric user and group IDs of a container's user.
type ImageUser struct{ UID, GID int }

// KeepIDUserns returns the Podman user namespace mode that maps u to the user who runs Podman.
// Podman 4.3 cannot start a container in this mode with GID 0, so the UID replaces a GID of 0.
func (u ImageUser) KeepIDUserns() string {
	return fmt.Sprintf("keep-id:uid=%d,gid=%d", u.UID, cmp.Or(u.GID, u.UID))
}

// FormatCredential returns the numeric "uid:gid" and supplementary groups of credential, so that a
// container's files get the same owner as a process task's files. A nil credential means the
// current user.
func FormatCredential(credential *syscall.Credential) (user string, groups []string) {
	if credential == nil {
		return fmt.Sprintf("%d:%d", os.Geteuid(), os.Getegid()), nil
	}
	for _, g := range credential.Groups {
		groups = append(groups, strconv.FormatUint(uint64(g), 10))
	}
	return fmt.Sprintf("%d:%d", credential.Uid, credential.Gid), groups
}

// ErrUnknownUser means that the image does not define the user.
var ErrUnknownUser = errors.New("the image has no such user")

// maxImageFileBytes limits how much of /etc/passwd or /etc/group is read from an image.
const maxImageFileBytes = 4 << 20

// OpenArchiveFunc returns a tar archive that contains one file of a container. It returns nil, nil
// if the file does not exist.
type OpenArchiveFunc func(ctx context.Context, path string) (io.ReadCloser, error)

// LookupImageUser resolves name in a container, with the semantics of USER in a Dockerfile and
// docker run --user. A numeric user needs no entry in the image.
func LookupImageUser(ctx context.Context, name string, open OpenArchiveFunc) (ImageUser, error) {
	var tables [2]io.Reader
	for i, path := range []string{"/etc/passwd", "/etc/group"} {
		text, err := readImageFile(ctx, path, open)
		if err != nil {
			return ImageUser{}, err
		}
		tables[i] = bytes.NewReader(text)
	}
	found, err := user.GetExecUser(name, nil, tables[0], tables[1])
	if err != nil {
		return ImageUser{}, fmt.Errorf("%w: %w", ErrUnknownUser, err)
	}
	return ImageUser{found.Uid, found.Gid}, nil
}

// IsRootUser reports whether name means root in every image.
func IsRootUser(name string) bool {
	userName, _, _ := strings.Cut(name, ":")
	return userName == "" || userName == "root" || userName == "0"
}

// readImageFile returns the content of a file in the container, or nil if path is missing or is not
// a regular file.
func readImageFile(ctx context.Context, path string, open OpenArchiveFunc) ([]byte, error) {
	archive, err := open(ctx, path)
	if err != nil || archive == nil {
		return nil, err
	}
	defer archive.Close()
	files := tar.NewReader(archive)
	header, err := files.Next()
	if errors.Is(err, io.EOF) || err == nil && header.Typeflag != tar.TypeReg {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read %s from the image: %w", path, err)
	}
	return io.ReadAll(io.LimitReader(files, maxImageFileBytes))
}
