package trainer

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// skippedDirs lists directories that contain generated or third-party files.
var skippedDirs = map[string]bool{"bin": true, "build": true, "testdata": true, "node_modules": true, "vendor": true}

// LoadCorpus builds a corpus from files, directories and glob patterns. It uses Markdown files
// whole, and only the comments of Go and proto files. Files are read in path order, so that all
// ranks get the same text.
func LoadCorpus(sources []string) (*Corpus, error) {
	var paths []string
	for _, source := range sources {
		found, err := expandSourcePaths(source)
		if err != nil {
			return nil, fmt.Errorf("cannot read the corpus %s: %w", source, err)
		}
		paths = append(paths, found...)
	}
	slices.Sort(paths)
	paths = slices.Compact(paths)
	c := &Corpus{}
	for _, path := range paths {
		text, err := readProse(path)
		if err != nil {
			return nil, fmt.Errorf("cannot read the corpus: %w", err)
		}
		symbols := encodeSymbols(text)
		if len(symbols) == 0 {
			continue
		}
		if len(c.Text)+len(symbols) > maxCorpusBytes || c.Files == maxCorpusFiles {
			c.Truncated = true
			break
		}
		c.Text = append(append(c.Text, symbols...), 0)
		c.Files++
	}
	return c, c.checkMinSize()
}

// expandSourcePaths returns the files that a file name, directory or pattern refers to.
func expandSourcePaths(source string) ([]string, error) {
	matches, err := filepath.Glob(source)
	if err != nil {
		return nil, err
	}
	if len(matches) == 0 {
		return nil, fs.ErrNotExist
	}
	var paths []string
	for _, match := range matches {
		err := filepath.WalkDir(match, func(path string, d fs.DirEntry, err error) error {
			if err != nil {
				return err
			}
			if d.IsDir() {
				if path != match && (skippedDirs[d.Name()] || strings.HasPrefix(d.Name(), ".")) {
					return filepath.SkipDir
				}
				return nil
			}
			// An explicitly named file is included regardless of its extension.
			if path == match || d.Type().IsRegular() && isCorpusFile(d.Name()) {
				paths = append(paths, filepath.Clean(path))
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return paths, nil
}

func isCorpusFile(name string) bool {
	switch filepath.Ext(name) {
	case ".md", ".proto":
		return true
	case ".go":
		return !strings.HasSuffix(name, ".pb.go")
	}
	return false
}

// readProse returns the comments of a Go or proto file, and the full text of any other file.
func readProse(path string) (string, error) {
	info, err := os.Stat(path)
	if err != nil {
		return "", err
	}
	if info.Size() > maxCorpusFileBytes {
		return "", nil
	}
	text, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	switch filepath.Ext(path) {
	case ".go", ".proto":
		return extractLineComments(string(text)), nil
	}
	return string(text), nil
}

// extractLineComments returns the text of all comment lines, with a blank line between comment
// groups.
func extractLineComments(text string) string {
	var b strings.Builder
	inComment := false
	for line := range strings.Lines(text) {
		comment, ok := strings.CutPrefix(strings.TrimSpace(line), "//")
		if ok && !strings.HasPrefix(comment, "go:") {
			b.WriteString(strings.TrimPrefix(comment, " "))
			b.WriteByte('\n')
		} else if inComment {
			b.WriteByte('\n')
		}
		inComment = ok
	}
	return b.String()
}
