package clienttransfer

import (
	"errors"
	"io"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
)

// errIsDir means that the content is a directory, not a single file.
var errIsDir = errors.New("the content is a directory")

// StreamFile writes single-file content to a writer in order, without storing the content. It calls
// begin with the file's name and size to obtain the writer.
func StreamFile(d chunk.Digest, readParts ReadPartsFunc, begin func(name string, size int64) io.Writer) error {
	c, err := OpenRemote(d, readParts)
	if err != nil {
		return err
	}
	m := c.Manifest
	if m.Entries[0].Dir {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot download %s as a single file: %w", m.Name(), errIsDir).Hint("to download a directory, use llmos data pull")
	}
	_, err = io.Copy(begin(m.Name(), m.TotalSize()), c.FileReader(0))
	return err
}
