package audit

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// firstFileSuffix is the name suffix of the first file in a series.
const firstFileSuffix = "-000001" + fileSuffix

const (
	// maxQueryLines is the maximum number of lines of each series in one result.
	maxQueryLines  = 10_000
	maxResultBytes = 8 << 20
	// maxClockSkew is how much older a file's modification time may be than the file's lines, whose
	// timestamps come from the leader's clock.
	maxClockSkew = 48 * time.Hour
)

// Query selects audit lines. An empty field matches every line.
type Query struct {
	MemberIDs   []string // matched against Line.Actor
	Method, Job string
	SinceMS     int64
	Limit       int       // return this many of the latest lines of each series
	Deadline    time.Time // older files are skipped after this time; zero means no deadline
}

// ParsedLine is a line in both raw and decoded form.
type ParsedLine struct {
	Text []byte
	Line Line
}

// QueryResult is the result of a query on one server's log. It includes every matching change with
// a Raft index from First to Last, except in Gaps.
type QueryResult struct {
	Changes, Calls  []ParsedLine // oldest first; Calls ends with the authentication failures
	Gaps            []Gap        // ranges of changes missing from this log
	First, Last     uint64
	More            bool     // older lines were omitted
	IntegrityErrors []string // breaks in the hash chain, which indicate modified files
}

// matches reports whether l satisfies the query.
func (q Query) matches(l *Line) bool {
	return (len(q.MemberIDs) == 0 || slices.Contains(q.MemberIDs, l.Actor)) && (q.Method == "" || strings.EqualFold(l.Method, q.Method)) &&
		(q.Job == "" || l.Job == q.Job || jobIDHasName(l.Job, q.Job)) && (q.SinceMS == 0 || l.TimeMS() >= q.SinceMS)
}

// jobIDHasName reports whether id belongs to the job or array called name. For example, train-3 and
// train-3_7 match "train", and train-3_7 also matches "train-3".
func jobIDHasName(id, name string) bool {
	rest, found := strings.CutPrefix(id, name)
	return found && len(rest) > 1 && (rest[0] == '-' || rest[0] == '_') && strings.Trim(rest[1:], "0123456789_") == ""
}

// Search returns the lines that match q, including all lines recorded before the call.
func (l *Log) Search(q Query) (a QueryResult, err error) {
	l.Flush()
	a.Last = l.CoveredIndex()
	if q.Limit <= 0 || q.Limit > maxQueryLines {
		q.Limit = maxQueryLines
	}
	if a.Changes, a.First, a.More, err = l.searchFiles(kindChanges, q, &a); err != nil {
		return a, err
	}
	for _, kind := range []string{kindCalls, kindAuth} {
		lines, _, more, err := l.searchFiles(kind, q, &a)
		if err != nil {
			return a, err
		}
		a.Calls, a.More = append(a.Calls, lines...), a.More || more
	}
	return a, nil
}

// searchFiles searches one series of files, newest first, until a limit is reached. first is the
// Raft index from which the result is complete.
func (l *Log) searchFiles(kind string, q Query, a *QueryResult) (found []ParsedLine, first uint64, more bool, err error) {
	names, err := listLogFiles(l.cfg.Dir, kind)
	size, nextPrevHash := 0, "" // PrevHash of the first line of the next newer file
	for i, name := range slices.Backward(names) {
		if i < len(names)-1 && !q.Deadline.IsZero() && time.Now().After(q.Deadline) {
			slices.Reverse(found)
			return found, first, true, nil
		}
		info, err := os.Stat(name)
		if err != nil {
			continue // deleted since the listing
		}
		if q.SinceMS > 0 && info.ModTime().Add(maxClockSkew).UnixMilli() < q.SinceMS {
			break
		}
		data, err := os.ReadFile(name)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return nil, 0, false, err
		}
		lines := slices.Collect(bytes.Lines(data[:bytes.LastIndexByte(data, '\n')+1]))
		parsed, broken := parseAndVerifyChain(filepath.Base(name), lines, nextPrevHash)
		a.IntegrityErrors = append(a.IntegrityErrors, broken...)
		for k, p := range slices.Backward(parsed) {
			if p.Line.Gap != nil {
				a.Gaps = append(a.Gaps, *p.Line.Gap)
			} else if q.matches(&p.Line) {
				if size += len(p.Text); len(found) == q.Limit || size > maxResultBytes {
					slices.Reverse(found)
					return found, p.Line.Index + 1, true, nil
				}
				p.Text, p.Line.Request = bytes.Clone(p.Text), nil // copy, so that the file's buffer can be freed
				found = append(found, p)
			}
			if k == 0 {
				nextPrevHash, first = p.Line.PrevHash, p.Line.Index
			}
		}
		if i == 0 && strings.HasSuffix(name, firstFileSuffix) { // no file was ever pruned
			if first = 0; nextPrevHash != "" {
				a.IntegrityErrors = append(a.IntegrityErrors, filepath.Base(name)+": the first lines of the file are missing")
			}
		}
	}
	slices.Reverse(found)
	return found, first, false, err
}

// parseAndVerifyChain parses the lines of a file and verifies the hash chain. broken describes each
// unreadable line and each break in the chain.
func parseAndVerifyChain(file string, lines [][]byte, nextPrevHash string) (parsed []ParsedLine, broken []string) {
	prevHash := ""
	for i, text := range lines {
		text = bytes.TrimSuffix(text, []byte("\n"))
		p := ParsedLine{Text: text}
		if json.Unmarshal(text, &p.Line) != nil {
			broken = append(broken, fmt.Sprintf("%s: line %d is not valid JSON", file, i+1))
			prevHash = ""
			continue
		}
		if i > 0 && p.Line.PrevHash != prevHash {
			broken = append(broken, fmt.Sprintf("%s: the hash chain is broken at line %d: that line or line %d was modified, or lines between the two were deleted", file, i+1, i))
		}
		prevHash = hashLine(text)
		parsed = append(parsed, p)
	}
	if nextPrevHash != "" && prevHash != "" && nextPrevHash != prevHash {
		broken = append(broken, fmt.Sprintf("%s: the hash chain is broken between the last line and the next file", file))
	}
	return parsed, broken
}
