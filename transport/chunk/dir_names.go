package chunk

import (
	"bytes"
	"errors"
	"io"
	"os"
	"slices"
)

const (
	readDirBatchSize   = 4096     // names per directory read
	maxSortedNameBytes = 32 << 20 // bytes of names sorted at a time; about two million typical file names
)

// forEachDirEntryName calls fn for every name in dir. Names are sorted in batches of
// maxSortedNameBytes. A batch is stored in a single buffer, because separate strings would take
// five times the memory. An error from reading the directory is passed through failed.
func forEachDirEntryName(dir *os.File, fn func(name string) error, failed func(error) error) error {
	for more := true; more; {
		var text []byte
		var begin []uint32
		for more && len(text) < maxSortedNameBytes {
			names, err := dir.Readdirnames(readDirBatchSize)
			if err != nil && !errors.Is(err, io.EOF) {
				return failed(err)
			}
			more = err == nil && len(names) > 0
			for _, name := range names {
				begin = append(begin, uint32(len(text)))
				text = append(append(text, name...), 0)
			}
		}
		at := func(from uint32) []byte { return text[from : int(from)+bytes.IndexByte(text[from:], 0)] }
		slices.SortFunc(begin, func(a, b uint32) int { return bytes.Compare(at(a), at(b)) })
		for _, from := range begin {
			if err := fn(string(at(from))); err != nil {
				return err
			}
		}
	}
	return nil
}
