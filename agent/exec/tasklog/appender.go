package tasklog

import "path/filepath"

// Appender writes a log synchronously. The agent uses Appender for logs that have no shim. It is
// not safe for concurrent use.
type Appender struct{ store *segmentWriter }

// OpenAppender creates or reopens the log in the DirName subdirectory of dir. maxBytes is the size
// limit of the log.
func OpenAppender(dir string, maxBytes int64) (*Appender, error) {
	store, err := newSegmentWriter(filepath.Join(dir, DirName), max(maxBytes, minLogBytes))
	if err != nil {
		return nil, err
	}
	starts, err := listSegmentOffsets(store.dir)
	if n := len(starts); n > 0 && err == nil {
		_, store.offset, err = lineStartOffsets(store.dir, starts[n-1], 1)
	}
	return &Appender{store}, err
}

// Append writes a line to the log. The line is dropped if the write fails.
func (a *Appender) Append(timeMS int64, line []byte) {
	a.store.appendRecords([]record{{timeMS: timeMS, data: line}})
}

// Close closes the current segment file.
func (a *Appender) Close() { a.store.close() }
