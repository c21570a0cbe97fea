package container

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"

	"llmos/agent/taskfs"
)

// imageHeaderBytes is how much of a file is read to detect the format. The SIF magic number follows
// a shebang line.
const imageHeaderBytes = 64

// imageMagics are the magic numbers of the supported image formats, SIF and squashfs.
var imageMagics = [][]byte{[]byte("SIF_MAGIC"), []byte(squashFSMagic)}

const squashFSMagic = "hsqs"

// DiagnoseImageFile checks that path is an image file that the task can read in files. It returns
// a user-facing description of the problem, or "" if no problem is found. The user and node
// arguments appear only in the description.
func DiagnoseImageFile(files *taskfs.Dir, path, user, node string) string {
	what, hint := imageFileProblem(files, path)
	switch what {
	case "":
		return ""
	case problemUnreadable:
		what += " by " + user
	}
	return "image " + path + " " + what + " on node " + node + hint
}

const (
	problemUnreadable = "is not readable"
	problemNotAnImage = "is not a SIF or SquashFS file"
	buildImageHint    = " (create an image file with apptainer build)"
)

func imageFileProblem(files *taskfs.Dir, path string) (what, hint string) {
	f, err := files.OpenFile(path, os.O_RDONLY, 0)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return "does not exist", ""
	case errors.Is(err, fs.ErrPermission):
		return problemUnreadable, ""
	case errors.Is(err, taskfs.ErrSpecialFile):
		return problemNotAnImage, buildImageHint
	case err != nil:
		return "cannot be read", ": " + err.Error()
	}
	defer f.Close()
	if info, err := f.Stat(); err == nil && info.IsDir() {
		return "is a directory", ""
	}
	head := make([]byte, imageHeaderBytes)
	n, err := io.ReadFull(f, head)
	if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
		return "cannot be read", ": " + err.Error()
	}
	for _, mark := range imageMagics {
		if bytes.Contains(head[:n], mark) {
			return "", ""
		}
	}
	return problemNotAnImage, buildImageHint
}
