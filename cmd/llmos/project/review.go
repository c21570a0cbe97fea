package project

import (
	"bytes"
	"io"
	"maps"
	"path"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"llmos/transport/chunk"
)

// This file has the checks that need the complete listing of a snapshot.

const (
	lfsPointerPrefix = "version https://git-lfs.github.com/spec/v1"
	maxReaders       = 8
	maxLinkHops      = 40 // as on Linux
)

// omittedLink is a link that a snapshot omits, because its target is excluded.
type omittedLink struct {
	name    string
	include string // the path that a ! line must name to include the link
}

// listedEntries returns the entries below the root of l, with paths relative to that root.
func listedEntries(l *chunk.Listing) []chunk.ListingEntry {
	entries := make([]chunk.ListingEntry, l.Len()-1)
	for i := range entries {
		entries[i] = l.EntryAt(i + 1)
		entries[i].Path = entries[i].Path[len(chunk.SnapshotName)+1:]
	}
	return entries
}

// review returns the entries of l that stay in the snapshot, by path. It removes credentials, links
// without a target, and the excluded directories in which the walk found nothing to include.
func (s *selector) review(l *chunk.Listing, entries []chunk.ListingEntry) map[string]*chunk.ListingEntry {
	kept := make(map[string]*chunk.ListingEntry, len(entries))
	for i, content := range s.inspectFiles(l, entries) {
		name := entries[i].Path
		if content == credentialContent && !s.named[name] {
			s.snapshot.Credentials = append(s.snapshot.Credentials, name)
			continue
		}
		if content == lfsPointerContent {
			s.snapshot.lfsPointers = append(s.snapshot.lfsPointers, name)
		}
		kept[name] = &entries[i]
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
func (s *selector) inspectFiles(l *chunk.Listing, entries []chunk.ListingEntry) []contentKind {
	kinds := make([]contentKind, len(entries))
	var next atomic.Int64
	var readers sync.WaitGroup
	for range min(runtime.GOMAXPROCS(0), maxReaders) {
		readers.Go(func() {
			buffer := make([]byte, maxKeyFileBytes)
			for i := int(next.Add(1) - 1); i < len(entries) && s.ctx.Err() == nil; i = int(next.Add(1) - 1) {
				if e := &entries[i]; e.Size > 0 && mayContainCredential(e.Path, e.Size) {
					kinds[i] = inspectFile(l, i+1, e.Path, buffer[:e.Size])
				}
			}
		})
	}
	readers.Wait()
	return kinds
}

func inspectFile(l *chunk.Listing, index int, name string, buffer []byte) contentKind {
	f, err := l.Open(index)
	if err != nil {
		return ordinaryContent // the upload reports a file that cannot be read
	}
	defer f.Close()
	n, _ := io.ReadFull(f, buffer)
	switch data := buffer[:n]; {
	case containsCredential(name, data):
		return credentialContent
	case bytes.HasPrefix(data, []byte(lfsPointerPrefix)) && bytes.Contains(data, []byte("\noid sha256:")):
		return lfsPointerContent
	}
	return ordinaryContent
}

func (s *selector) removeEmptyOptionalDirs(entries []chunk.ListingEntry, kept map[string]*chunk.ListingEntry) {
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

// removeLinksWithoutTarget removes the links whose target is not kept, and reports whether it
// removed a link.
func (s *selector) removeLinksWithoutTarget(entries []chunk.ListingEntry, kept map[string]*chunk.ListingEntry) (removed bool) {
	for _, e := range entries {
		target, isInternal := s.links[e.Path]
		if !isInternal && e.Link == "" || kept[e.Path] == nil {
			continue
		}
		missing := target
		if !isInternal || kept[target] != nil {
			if missing = findMissingTarget(e.Path, kept); missing == "" {
				continue
			}
		}
		if e.Mode.IsRegular() {
			missing = e.Path // a ! line for a link to a file uploads a copy of the file
		}
		if delete(kept, e.Path); e.Mode.IsDir() {
			maps.DeleteFunc(kept, func(name string, _ *chunk.ListingEntry) bool { return strings.HasPrefix(name, e.Path+"/") })
		}
		s.snapshot.omittedLinks = append(s.snapshot.omittedLinks, omittedLink{name: e.Path, include: missing})
		removed = true
	}
	return removed
}

// findMissingTarget follows the links in name as a node would. It returns the path that kept lacks,
// or "" if name resolves.
func findMissingTarget(name string, kept map[string]*chunk.ListingEntry) string {
	resolved, rest := "", name
	for hops := 0; rest != "" && rest != "."; {
		var element string
		element, rest, _ = strings.Cut(rest, "/")
		next := path.Join(resolved, element)
		switch e := kept[next]; {
		case e == nil, hops > maxLinkHops:
			return path.Join(next, rest)
		case e.Link == "":
			resolved = next
		default:
			resolved, rest = "", path.Join(resolved, e.Link, rest)
			hops++
		}
	}
	return ""
}
