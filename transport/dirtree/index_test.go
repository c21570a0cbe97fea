package dirtree

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"llmos/test/harness/dirgen"
	"llmos/transport/chunk"
)

// record encodes one entry of an index. rest has the texts and the numbers that follow the mode.
func record(flags byte, name string, rest ...any) []byte {
	b := binary.AppendUvarint(appendText([]byte{flags, 0}, name), 0o755)
	for _, field := range rest {
		switch field := field.(type) {
		case string:
			b = appendText(b, field)
		case int:
			b = binary.AppendUvarint(b, uint64(field))
		}
	}
	return b
}

// indexOf returns an index with the top directory and the given records, and its times.
func indexOf(records ...[]byte) (index, times []byte) {
	return append(record(kindDir, "."), slices.Concat(records...)...), make([]byte, timeBytes*(len(records)+1))
}

// indexedContent returns content with the given index, two packs of 10 bytes and the file "own".
func indexedContent(t testing.TB, index, times []byte) Content {
	return rawContent(t, map[string]string{
		indexDirPrefix + "1/" + indexName: string(index),
		indexDirPrefix + "1/" + timesName: string(times),
		packPrefix + "000000":             "0123456789",
		packPrefix + "000001":             "abcdefghij",
		"own":                             "own data",
	})
}

// validRecords has each kind of entry.
var validRecords = [][]byte{
	record(kindDir|flagHasXattrs, "a", appendXattr("", opaqueXattr, "y")),
	record(kindNextPack|flagHasLinks, "a/first", 4),
	record(kindSamePack, "a/second", 6),
	record(kindEmptyFile, "empty"),
	record(kindDeleted, "gone"),
	record(kindHardLink, "hard", "a/first"),
	record(kindSymlink, "link", "../outside"),
	record(kindNextPack, "next", 10),
	record(kindOwnFile, "own"),
}

var invalidRecords = map[string][][]byte{
	"parent":                {record(kindEmptyFile, "../new")},
	"parent as a directory": {record(kindDir, ".."), record(kindEmptyFile, "../new")},
	"inner parent":          {record(kindDir, "a"), record(kindDir, "a/.."), record(kindDeleted, "a/../..")},
	"absolute path":         {record(kindEmptyFile, "/new")},
	"empty name":            {record(kindDeleted, "")},
	"trailing slash":        {record(kindDir, "a"), record(kindDeleted, "a/")},
	"zero byte":             {record(kindEmptyFile, "a\x00b")},
	"missing directory":     {record(kindEmptyFile, "a/b")},
	"file below a link":     {record(kindSymlink, "a", "../outside"), record(kindEmptyFile, "a/new")},
	"deletion below a link": {record(kindSymlink, "a", "../outside"), record(kindDeleted, "a/file")},
	"repeated path":         {record(kindDir, "a"), record(kindSymlink, "a", "../outside"), record(kindEmptyFile, "a/new")},
	"second top":            {record(kindDeleted, ".")},
	"wrong order":           {record(kindEmptyFile, "b"), record(kindEmptyFile, "a")},
	"outer hard link":       {record(kindHardLink, "a", "../outside/file")},
	"hard link to a link":   {record(kindSymlink|flagHasLinks, "a", "../outside/file"), record(kindHardLink, "b", "a")},
	"missing file":          {record(kindOwnFile, "missing")},
	"file beyond its pack":  {record(kindNextPack, "a", 5), record(kindSamePack, "b", 6)},
	"unknown kind":          {record(kindHardLink+1, "a")},
	"truncated record":      {record(kindSymlink, "a")},
	"long path":             {record(kindEmptyFile, strings.Repeat("a", maxTextBytes+1))},
	"number with 77 bits":   {append([]byte{kindDir}, "\x80\x80\x80\x80\x80\x80\x80\x80\x80\x80\x01"...)},
}

// These bytes are the stored format, so they must stay readable.
func TestReadIndexWithEachKindOfEntry(t *testing.T) {
	index, times := indexOf(validRecords...)
	checkFiles(t, extract(t, read(t, indexedContent(t, index, times))), map[string]string{
		"a/first": "0123", "a/second": "456789", "empty": "", "hard": "0123", "link": "-> ../outside", "next": "abcdefghij",
		"own": "own data",
	})
}

func TestInvalidIndexIsRejected(t *testing.T) {
	for name, records := range invalidRecords {
		index, times := indexOf(records...)
		if _, err := Read(indexedContent(t, index, times)); !errors.Is(err, ErrInvalid) {
			t.Errorf("Read() of an index with the %s returned %v, want ErrInvalid", name, err)
		}
	}
}

// failingContent cannot be read, as after a broken transfer.
type failingContent struct{ Content }

var errBroken = fmt.Errorf("the connection is broken: %w", io.ErrUnexpectedEOF)

func (failingContent) ReadChunk(int, []byte) ([]byte, error) { return nil, errBroken }

func TestFailedReadIsNoInvalidContent(t *testing.T) {
	index, times := indexOf(validRecords...)
	for _, c := range []Content{
		indexedContent(t, index, times),
		rawContent(t, map[string]string{".llmos-files-0/000001.tar": tarOf(t, tarDir("out/", 0o755))}),
	} {
		if _, err := Read(failingContent{c}); !errors.Is(err, errBroken) || errors.Is(err, ErrInvalid) {
			t.Errorf("Read() returned %v, want only %v", err, errBroken)
		}
	}
}

type zeroReader struct{}

func (zeroReader) ReadAt(dst []byte, _ int64) (int, error) {
	clear(dst)
	return len(dst), nil
}

func TestIndexWithTooManyEntriesIsRejectedWithoutReads(t *testing.T) {
	files, err := chunk.HashFiles(t.Context(), "out", []chunk.TreeFile{
		{Path: indexDirPrefix + "1/" + indexName, Size: 100, Reader: zeroReader{}},
		{Path: indexDirPrefix + "1/" + timesName, Size: (MaxEntries + 1) * timeBytes, Reader: zeroReader{}},
	}, nil, nil)
	mustSucceed(t, err)
	c := &countingContent{Content: files}
	if _, err := Read(c); !errors.Is(err, ErrInvalid) || c.reads.Load() > 0 {
		t.Errorf("Read() returned %v after %d reads, want ErrInvalid after none", err, c.reads.Load())
	}
}

// The time to extract a chain of directories grows with the square of its length.
func TestIndexWithTooDeepPathsIsRejected(t *testing.T) {
	for depth, want := range map[int]error{maxDepth: nil, 3 * maxDepth: ErrInvalid} {
		var records [][]byte
		for i := range depth {
			records = append(records, record(kindDir, strings.Repeat("d/", i)+"d"))
		}
		index, times := indexOf(records...)
		if _, err := Read(indexedContent(t, index, times)); !errors.Is(err, want) {
			t.Errorf("Read() of %d nested directories returned %v, want %v", depth, err, want)
		}
	}
}

// describeAround returns the state of everything in top apart from the directory dest.
func describeAround(t *testing.T, top, dest string) map[string]string {
	paths := map[string]string{}
	mustSucceed(t, filepath.Walk(top, func(path string, info fs.FileInfo, err error) error {
		if err != nil || path == top {
			return err
		}
		if path == dest && info.IsDir() {
			return filepath.SkipDir
		}
		data, _ := os.ReadFile(path) // a directory has no data
		if path != dest {
			paths[path] = fmt.Sprint(info.Mode(), info.ModTime(), data)
		}
		return nil
	}))
	return paths
}

// FuzzRead extracts each accepted index into a new directory, and over a directory whose links lead outside.
func FuzzRead(f *testing.F) {
	for _, records := range append(slices.Collect(maps.Values(invalidRecords)), validRecords, nil) {
		index, times := indexOf(records...)
		f.Add(index, times)
	}
	f.Fuzz(func(t *testing.T, index, times []byte) {
		tree, err := Read(indexedContent(t, index, times))
		if err != nil {
			if !errors.Is(err, ErrInvalid) {
				t.Fatalf("Read() returned %v, want ErrInvalid", err)
			}
			return
		}
		top := createTree(t, map[string]string{"outside/file": "secret", "outside/first": "secret"})
		dest := top + "/dest"
		before := describeAround(t, top, dest)
		isCurrent := func(*Entry, *Reader) bool { return true }
		for _, o := range []ExtractOptions{{}, {Update: true}, {Update: true, Delete: true, IsCurrent: isCurrent}} {
			mustSucceed(t, dirgen.Remove(dest))
			if o.Update {
				writeFiles(t, dest, map[string]string{"a": "-> ../outside", "gone": "-> ../outside", "own": "-> ../outside/file",
					"b/c": "-> ../.."})
				mustSucceed(t, os.Link(top+"/outside/file", dest+"/next"))
			}
			_ = tree.Extract(t.Context(), dest, o) // the file system can reject a name or a target
			if after := describeAround(t, top, dest); !maps.Equal(after, before) {
				t.Fatalf("Extract() with %+v changed files outside its destination:\nbefore %v\nafter %v", o, before, after)
			}
		}
	})
}
