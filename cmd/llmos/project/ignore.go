// Package project inspects the directory from which a user submits a job. It selects the files of a
// code snapshot, and finds the files that determine the job's environment.
package project

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"io/fs"
	"os"
	"slices"

	"golang.org/x/text/unicode/norm"

	"llmos/proto/fault"
	"llmos/proto/util/humanize"
	"llmos/proto/util/textfile"
)

// This file reads ignore files, and evaluates llmos's own patterns.

// IgnoreFile is the name of the files with llmos's own exclusion patterns, in .gitignore syntax.
const IgnoreFile = ".llmosignore"

const maxIgnoreFileBytes = 1 << 20

// defaultPatterns exclude version control data, caches and llmos's own temporary files.
var defaultPatterns = parsePatterns(".hg/\n.svn/\n__pycache__/\n.ipynb_checkpoints/\n.DS_Store\n.llmos-*", 0, false)

// ownMatch is the effect of the patterns in IgnoreFiles on one path.
type ownMatch struct {
	excluded  bool // the last matching line is an exclusion
	included  bool // the last matching line starts with !
	named     bool // an including line has no wildcard in its last element
	overrides bool // an including line overrides an earlier exclusion
}

func matchOwnPatterns(patterns []pattern, elements []string, isDir bool) (m ownMatch) {
	for i := len(patterns) - 1; i >= 0; i-- {
		p := &patterns[i]
		if !p.matches(elements, isDir) {
			continue
		}
		if !p.negated {
			m.excluded, m.overrides = !m.included, m.included
			break
		}
		m.included = true
		m.named = m.named || p.hasLiteralName()
	}
	return m
}

// keepNegations returns all exclusions, and the negated patterns for which keep returns true. found
// reports whether there is such a negated pattern.
func keepNegations(patterns []pattern, keep func(*pattern) bool) (kept []pattern, found bool) {
	kept = slices.DeleteFunc(slices.Clone(patterns), func(p pattern) bool { return p.negated && !keep(&p) })
	return kept, slices.ContainsFunc(kept, func(p pattern) bool { return p.negated })
}

// readOwnPatterns returns the patterns of an IgnoreFile that is depth directories below the root.
func (s *selector) readOwnPatterns(file string, depth int) []pattern {
	text, err := decodeText(file, s.readIgnoreFile(file))
	s.err = cmp.Or(s.err, err)
	return parsePatterns(norm.NFC.String(text), depth, s.foldCase)
}

// readIgnoreFile returns the content of an ignore file, or nil if the file does not exist.
func (s *selector) readIgnoreFile(file string) []byte {
	data, err := readStart(file, maxIgnoreFileBytes+1)
	if errors.Is(err, fs.ErrPermission) {
		s.warn("%s has no effect, because you lack the permission to read it; grant access with chmod", file)
	}
	if len(data) > maxIgnoreFileBytes {
		s.warn("llmos reads only the first %s of %s; replace lists of files with patterns", humanize.CompactBytes(maxIgnoreFileBytes), file)
		data = data[:bytes.LastIndexByte(data[:maxIgnoreFileBytes], '\n')+1]
	}
	return data
}

func readStart(file string, limit int64) ([]byte, error) {
	if info, err := os.Stat(file); err != nil {
		return nil, err
	} else if !info.Mode().IsRegular() {
		return nil, fs.ErrNotExist
	}
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, limit))
}

// readText returns the start of a text file as UTF-8 with Unix line endings. PowerShell, for example,
// saves the output of "pip freeze" as UTF-16.
func readText(file string, limit int64) (string, error) {
	data, err := readStart(file, limit)
	if err != nil {
		return "", err
	}
	return decodeText(file, data)
}

// decodeText normalizes data, the content of file. An error is a *fault.Error that names the file and the line.
func decodeText(file string, data []byte) (string, error) {
	text, err := textfile.Normalize(data)
	if err != nil {
		f := fault.From(err).Fault
		return "", fault.New(f.Kind, "%s:%d: %s", file, f.Line, f.Message).Hint("%s", f.Hint)
	}
	return string(text), nil
}
