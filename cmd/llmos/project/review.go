package project

import (
	"bytes"
	"io"
	"maps"
	"os"
	"path"
	"slices"
	"strings"

	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

// This file has the checks that need the complete listing of a snapshot.

const lfsPointerPrefix = "version https://git-lfs.github.com/spec/v1"

// omittedLink is a link that a snapshot omits, because its target is excluded.
type omittedLink struct {
	name    string
	include string // the path that a ! line must name to include the link
}

// review returns the entries that stay in the snapshot, by path. It removes credentials, links
// without a target, and the excluded directories in which the walk found nothing to include.
func (s *selector) review(entries []*dirtree.ListedEntry) map[string]*dirtree.Entry {
	kept := make(map[string]*dirtree.Entry, len(entries))
	for i, content := range s.inspectFiles(entries) {
		name := entries[i].Path
		if content == credentialContent && !s.named[name] {
			s.snapshot.Credentials = append(s.snapshot.Credentials, name)
			continue
		}
		if content == lfsPointerContent {
			s.snapshot.lfsPointers = append(s.snapshot.lfsPointers, name)
		}
		kept[name] = &entries[i].Entry
	}
	slices.Sort(s.snapshot.Credentials)
	for again := true; again; {
		s.removeEmptyOptionalDirs(entries, kept)
		again = s.removeLinksWithoutTarget(entries, kept)
	}
	isRemoved := func(name string) bool { return kept[name] == nil }
	s.snapshot.Forced = slices.DeleteFunc(s.snapshot.Forced, isRemoved)
	s.snapshot.lfsPointers = slices.DeleteFunc(s.snapshot.lfsPointers, isRemoved)
	return kept
}

type contentKind uint8

const (
	ordinaryContent contentKind = iota
	credentialContent
	lfsPointerContent
)

// inspectFiles returns the kind of each entry's content. It reads only small files.
func (s *selector) inspectFiles(entries []*dirtree.ListedEntry) []contentKind {
	kinds := make([]contentKind, len(entries))
	_ = chunk.ForEachParallel(s.ctx, len(entries), func(i int, buffer []byte) error { // List reports a cancellation
		if e := entries[i]; e.Size > 0 && mayContainCredential(e.Path, e.Size) {
			kinds[i] = inspectFile(e, buffer[:e.Size])
		}
		return nil
	})
	return kinds
}

func inspectFile(e *dirtree.ListedEntry, buffer []byte) contentKind {
	f, err := e.Open()
	if err != nil {
		return ordinaryContent // the upload reports a file that cannot be read
	}
	defer f.Close()
	n, _ := io.ReadFull(f, buffer)
	switch data := buffer[:n]; {
	case containsCredential(e.Path, data):
		return credentialContent
	case bytes.HasPrefix(data, []byte(lfsPointerPrefix)) && bytes.Contains(data, []byte("\noid sha256:")):
		return lfsPointerContent
	}
	return ordinaryContent
}

func (s *selector) removeEmptyOptionalDirs(entries []*dirtree.ListedEntry, kept map[string]*dirtree.Entry) {
	if len(s.optional) == 0 {
		return
	}
	used := map[string]bool{}
	for _, e := range slices.Backward(entries) {
		if s.optional[e.Path] && !used[e.Path] {
			delete(kept, e.Path)
		} else if kept[e.Path] != nil {
			used[path.Dir(e.Path)] = true
		}
	}
}

// removeLinksWithoutTarget removes the links whose target exists and is not kept, and reports whether it
// removed a link.
func (s *selector) removeLinksWithoutTarget(entries []*dirtree.ListedEntry, kept map[string]*dirtree.Entry) (removed bool) {
	find := func(name string) *dirtree.Entry {
		if name == "." {
			return &s.snapshot.Listing.Entries[0].Entry
		}
		return kept[name]
	}
	for _, e := range entries {
		target, isInternal := s.links[e.Path]
		if !isInternal && e.Link == "" || kept[e.Path] == nil {
			continue
		}
		if e.Link != "" && !dirtree.IsInnerLink(e.Path, e.Link) {
			s.snapshot.Unsupported = append(s.snapshot.Unsupported, e.Path)
			delete(kept, e.Path)
			continue
		}
		missing := target
		if !isInternal || kept[target] != nil || target == "." {
			if _, missing = dirtree.Resolve(e.Path, find); missing == "" || s.isBroken(e.Path) {
				continue
			}
		}
		if isFile(s.diskPath(e.Path)) {
			missing = e.Path // a ! line for a link to a file uploads a copy of the file
		}
		if delete(kept, e.Path); e.Mode.IsDir() {
			maps.DeleteFunc(kept, func(name string, _ *dirtree.Entry) bool { return strings.HasPrefix(name, e.Path+"/") })
		}
		s.snapshot.omittedLinks = append(s.snapshot.omittedLinks, omittedLink{name: e.Path, include: missing})
		removed = true
	}
	return removed
}

func (s *selector) isBroken(link string) bool {
	_, err := os.Stat(s.diskPath(link))
	return err != nil
}
