package dirarchive

import (
	"errors"
	"io/fs"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
)

// This file reads directories on several cores, because a task can be paused during a walk.

const (
	// listAhead is the number of a directory's subdirectories that are read before the walk reaches them.
	listAhead = 16
	// maxListAheadDepth bounds the open directories.
	maxListAheadDepth = 16
	// statBatch is the number of entries that are worth another goroutine.
	statBatch = 512
)

// listing is a directory that is being read. Its other fields are valid once done is closed.
type listing struct {
	done    chan struct{}
	dir     *os.Root      // nil if it could not be opened
	entries []fs.FileInfo // sorted by name; nil for an entry that has disappeared
	err     error
}

// startListing reads the subdirectory name of parent in the background.
func startListing(parent *os.Root, name string) *listing {
	l := &listing{done: make(chan struct{})}
	go func() {
		defer close(l.done)
		if l.dir, l.err = parent.OpenRoot(name); l.err == nil {
			l.entries, l.err = readEntries(l.dir)
		}
	}()
	return l
}

func (l *listing) close() {
	<-l.done
	if l.dir != nil {
		_ = l.dir.Close()
	}
}

func readEntries(dir *os.Root) ([]fs.FileInfo, error) {
	list, err := dir.Open(".")
	if err != nil {
		return nil, err
	}
	names, err := list.Readdirnames(-1)
	_ = list.Close()
	if err != nil {
		return nil, err
	}
	slices.Sort(names)
	entries := make([]fs.FileInfo, len(names))
	var next atomic.Int64
	var failure atomic.Pointer[error]
	statBatches := func() {
		for end := int(next.Add(statBatch)); end-statBatch < len(names); end = int(next.Add(statBatch)) {
			for i := end - statBatch; i < min(end, len(names)); i++ {
				info, err := dir.Lstat(names[i])
				if err == nil {
					entries[i] = info
				} else if !errors.Is(err, fs.ErrNotExist) {
					failure.Store(new(err))
				}
			}
		}
	}
	var work sync.WaitGroup
	for range min(len(names)/statBatch, runtime.GOMAXPROCS(0)-1) {
		work.Go(statBatches)
	}
	statBatches()
	work.Wait()
	if err := failure.Load(); err != nil {
		return nil, *err
	}
	return entries, nil
}

// subdirectories reads the subdirectories of one directory in order, some of them in advance.
type subdirectories struct {
	parent  *os.Root
	ahead   int
	unread  []fs.FileInfo // the entries that follow those in started
	started []*listing
}

// next returns the listing of the next subdirectory, which must exist. The caller closes the listing.
func (s *subdirectories) next() *listing {
	for len(s.started) <= s.ahead && len(s.unread) > 0 {
		if info := s.unread[0]; info != nil && info.IsDir() {
			s.started = append(s.started, startListing(s.parent, info.Name()))
		}
		s.unread = s.unread[1:]
	}
	l := s.started[0]
	s.started = s.started[1:]
	return l
}

func (s *subdirectories) close() {
	for _, l := range s.started {
		l.close()
	}
}
