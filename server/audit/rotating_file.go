package audit

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// Limits on the log files.
const (
	maxFileBytes    = 8 << 20
	retentionPeriod = 90 * 24 * time.Hour
	// Each series has its own limit, so that a flood in one series cannot evict lines of another.
	maxChangesBytes = 768 << 20
	maxCallsBytes   = 256 << 20
	maxAuthBytes    = 64 << 20
	tailBytes       = 1 << 20 // bytes at the end of a file searched for the last complete line
)

// The series of log files. File names have the form changes-000001.jsonl.
const (
	kindChanges = "changes"
	kindCalls   = "calls"
	kindAuth    = "auth" // failed authentication
	fileSuffix  = ".jsonl"
)

// rotatingFile is one numbered series of log files. Lines are appended to the newest file, and the
// oldest files are deleted.
type rotatingFile struct {
	dir, kind string
	maxBytes  int64
	now       func() time.Time

	file     *os.File // nil until the next write opens a file
	number   int
	size     int64
	day      int64  // Unix day of the last write to file
	lastHash string // hash of the last line
	last     Line   // the last line
}

// recoverTail finds the last line written before a restart, so that the hash chain continues. A
// partially written line is truncated.
func (r *rotatingFile) recoverTail() error {
	names, err := listLogFiles(r.dir, r.kind)
	if err != nil || len(names) == 0 {
		return err
	}
	for _, name := range slices.Backward(names) {
		if r.number == 0 {
			_, _ = fmt.Sscanf(strings.TrimPrefix(filepath.Base(name), r.kind+"-"), "%d", &r.number)
		}
		line, end, err := readLastCompleteLine(name)
		if err != nil {
			return err
		}
		if line == nil {
			continue // the file has no complete line
		}
		r.lastHash = hashLine(line)
		if err := json.Unmarshal(line, &r.last); err != nil {
			return err
		}
		if name == names[len(names)-1] {
			return r.reopenAt(name, end)
		}
		return nil
	}
	return nil
}

// reopenAt opens a file for appending and truncates it to end, the end of the last complete line.
func (r *rotatingFile) reopenAt(name string, end int64) error {
	info, err := os.Stat(name)
	if err != nil {
		return err
	}
	f, err := os.OpenFile(name, os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	if err := f.Truncate(end); err != nil {
		return errors.Join(err, f.Close())
	}
	if err := seekTo(f, end); err != nil {
		return errors.Join(err, f.Close())
	}
	r.file, r.size, r.day = f, end, unixDay(info.ModTime())
	return nil
}

func seekTo(f *os.File, to int64) error {
	_, err := f.Seek(to, io.SeekStart)
	return err
}

func unixDay(t time.Time) int64 { return t.Unix() / 86400 }

// readLastCompleteLine returns the last complete line of a file and the offset just past that line.
// line is nil if there is none.
func readLastCompleteLine(name string) (line []byte, end int64, err error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, 0, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, 0, err
	}
	from := max(0, info.Size()-tailBytes)
	tail, err := io.ReadAll(io.NewSectionReader(f, from, tailBytes))
	for err == nil {
		i := bytes.LastIndexByte(tail, '\n')
		if i < 0 {
			return nil, 0, nil
		}
		tail = tail[:i]
		line := tail[bytes.LastIndexByte(tail, '\n')+1:]
		if json.Valid(line) {
			return line, from + int64(i) + 1, nil
		}
	}
	return nil, 0, err
}

// appendLines links lines into the hash chain and writes them. Either all lines are written or none
// is. It returns the bytes written.
func (r *rotatingFile) appendLines(lines []*Line) (out []byte, err error) {
	if err := r.rotateIfNeeded(); err != nil {
		return nil, err
	}
	size := 0
	for _, l := range lines {
		size += len(l.Request) + typicalLineBytes
	}
	out, prevHash := make([]byte, 0, size), r.lastHash
	for _, l := range lines {
		l.PrevHash = prevHash
		from := len(out)
		if out, err = l.appendJSONLine(out); err != nil {
			return nil, err
		}
		prevHash = hashLine(out[from:])
		out = append(out, '\n')
	}
	if _, err := r.file.Write(out); err != nil {
		return nil, errors.Join(err, r.file.Truncate(r.size), seekTo(r.file, r.size))
	}
	r.size, r.lastHash, r.last = r.size+int64(len(out)), prevHash, *lines[len(lines)-1]
	return out, nil
}

// rotateIfNeeded ensures that a file is open for writing. It starts a new file each day and
// whenever the current file is full.
func (r *rotatingFile) rotateIfNeeded() error {
	today := unixDay(r.now())
	if r.file != nil && r.size < maxFileBytes && r.day == today {
		return nil
	}
	if err := errors.Join(r.close(), os.MkdirAll(r.dir, 0o700)); err != nil {
		return err
	}
	r.pruneOldFiles()
	f, err := os.OpenFile(filepath.Join(r.dir, fmt.Sprintf("%s-%06d%s", r.kind, r.number+1, fileSuffix)), os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	r.file, r.size, r.day, r.number = f, 0, today, r.number+1
	return nil
}

// pruneOldFiles deletes files older than retentionPeriod, and the oldest files beyond r.maxBytes.
func (r *rotatingFile) pruneOldFiles() {
	names, _ := listLogFiles(r.dir, r.kind)
	total := int64(maxFileBytes) // reserve space for the next file
	for _, name := range slices.Backward(names) {
		info, err := os.Stat(name)
		if err != nil {
			continue
		}
		if total += info.Size(); total > r.maxBytes || r.now().Sub(info.ModTime()) > retentionPeriod {
			_ = os.Remove(name) // retried at the next rotation
		}
	}
}

func (r *rotatingFile) sync() error {
	if r.file == nil {
		return nil
	}
	return r.file.Sync()
}

func (r *rotatingFile) close() error {
	if r.file == nil {
		return nil
	}
	err := errors.Join(r.file.Sync(), r.file.Close())
	r.file = nil
	return err
}

// listLogFiles returns the paths of one series of log files, oldest first.
func listLogFiles(dir, kind string) ([]string, error) {
	names, err := filepath.Glob(filepath.Join(escapeGlob(dir), kind+"-*"+fileSuffix))
	slices.SortFunc(names, func(a, b string) int {
		if len(a) != len(b) { // numbers above 999,999 have more digits
			return len(a) - len(b)
		}
		return strings.Compare(a, b)
	})
	return names, err
}

// escapeGlob escapes the filepath.Glob metacharacters in dir.
func escapeGlob(dir string) string {
	return strings.NewReplacer(`\`, `\\`, `*`, `\*`, `?`, `\?`, `[`, `\[`).Replace(dir)
}
