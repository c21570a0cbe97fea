package container

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"syscall"

	"llmos/agent/taskfs"
)

// imageHeaderBytes is how much of a file is read to detect the format. The SIF magic number follows
// a shebang line.
const imageHeaderBytes = 64

// The magic numbers of the supported image formats.
const (
	sifMagic      = "SIF_MAGIC"
	squashFSMagic = "hsqs"
)

// DiagnoseImageFile checks that path is an image file that the task can read in files. It returns
// a user-facing description of the problem, or "" if no problem is found. The user and node
// arguments appear only in the description.
func DiagnoseImageFile(files *taskfs.Dir, path, user, node string) string {
	const notAnImage = "image %s is not a SIF or SquashFS file on node %s (create an image file with apptainer build)"
	head, err := readImageHeader(files, path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return fmt.Sprintf("image %s does not exist on node %s", path, node)
	case errors.Is(err, fs.ErrPermission):
		return fmt.Sprintf("image %s is not readable by %s on node %s", path, user, node)
	case errors.Is(err, syscall.EISDIR):
		return fmt.Sprintf("image %s is a directory on node %s", path, node)
	case err != nil && !errors.Is(err, taskfs.ErrSpecialFile):
		return fmt.Sprintf("image %s cannot be read on node %s: %v", path, node, err)
	case !bytes.Contains(head, []byte(sifMagic)) && !bytes.Contains(head, []byte(squashFSMagic)):
		return fmt.Sprintf(notAnImage, path, node)
	}
	return ""
}

func readImageHeader(files *taskfs.Dir, path string) ([]byte, error) {
	f, err := files.OpenFile(path, os.O_RDONLY, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, imageHeaderBytes))
}
