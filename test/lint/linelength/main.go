// Command linelength rejects new Go lines that are wider than 140 columns. A tab counts as 4 columns.
//
//	go run ./test/lint/linelength
//
// The command compares the working tree, including untracked files, with the commit that added this
// file. A line is not new if it has only moved or if only its white space has changed. Generated
// files and testdata are exempt. A shallow clone that lacks the commit uses its oldest commit.
package main

import (
	"bytes"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"unicode/utf8"
)

const (
	maxColumns = 140
	tabColumns = 4
	// baseMarker is the file whose first commit is the base of the comparison.
	baseMarker = "test/lint/linelength/main.go"
)

// goSources is the git pathspec of the files to check.
var goSources = []string{"--", "*.go", ":(exclude,glob)**/testdata/**"}

func main() {
	problems, err := check(".", os.Stderr)
	if err != nil {
		fmt.Fprintln(os.Stderr, "linelength:", err)
		os.Exit(2)
	}
	for _, problem := range problems {
		fmt.Fprintln(os.Stderr, problem)
	}
	if len(problems) > 0 {
		os.Exit(1)
	}
}

// check returns a message for each new long line in the repository that contains dir.
func check(dir string, warnings io.Writer) ([]string, error) {
	root, err := git(dir, "rev-parse", "--show-toplevel")
	if err != nil {
		return nil, err
	}
	root = strings.TrimSpace(root)
	base, err := findBase(root, warnings)
	if err != nil {
		return nil, err
	}
	c := changes{removed: map[string]int{}}
	if err := c.addDiff(root, base); err != nil {
		return nil, err
	}
	if err := c.addUntracked(root); err != nil {
		return nil, err
	}

	var problems []string
	for _, l := range c.longLines {
		key := withoutSpace(l.text)
		if c.removed[key] > 0 {
			c.removed[key]--
			continue
		}
		if isGenerated(filepath.Join(root, l.path)) {
			continue
		}
		problem := fmt.Sprintf("%s:%d: the line has %d columns; wrap it at %d", l.path, l.number, columns(l.text), maxColumns)
		problems = append(problems, problem)
	}
	return problems, nil
}

// findBase returns the commit that added baseMarker, or HEAD if that file is not committed.
func findBase(root string, warnings io.Writer) (string, error) {
	log, err := git(root, "log", "--diff-filter=A", "--format=%H", "--", baseMarker)
	if err != nil {
		return "", err
	}
	commits := strings.Fields(log)
	if len(commits) == 0 {
		return "HEAD", nil
	}
	base := commits[len(commits)-1]

	// In a shallow clone, the oldest commit has no parent and appears to add every file.
	state, err := git(root, "rev-parse", "--is-shallow-repository", base+"^@")
	if err != nil {
		return "", err
	}
	if strings.TrimSpace(state) == "true" {
		fmt.Fprintf(warnings, "linelength: this clone is shallow, so only changes after %s are checked; run git fetch --unshallow\n", base)
	}
	return base, nil
}

// line is a line of a file in the working tree.
type line struct {
	path   string
	number int
	text   string
}

// changes holds the differences between the base and the working tree.
type changes struct {
	longLines []line         // added lines that are too wide
	removed   map[string]int // the number of removed lines for each result of withoutSpace
}

func (c *changes) addLine(l line) {
	if columns(l.text) > maxColumns {
		c.longLines = append(c.longLines, l)
	}
}

// addDiff records the changes to tracked files.
func (c *changes) addDiff(root, base string) error {
	// The flags override the user's settings for the format of a diff.
	format := []string{"--unified=0", "--inter-hunk-context=0", "--no-prefix", "--no-renames", "--no-color", "--no-ext-diff", "--text"}
	diff, err := git(root, slices.Concat([]string{"-c", "core.quotePath=false", "diff", base}, format, goSources)...)
	if err != nil {
		return err
	}
	var next line
	inHeader := false
	for text := range strings.SplitSeq(diff, "\n") {
		switch {
		case strings.HasPrefix(text, "diff "):
			inHeader = true
		case strings.HasPrefix(text, "@@ "):
			inHeader = false
			_, added, _ := strings.Cut(text, " +")
			if _, err := fmt.Sscanf(added, "%d", &next.number); err != nil {
				return fmt.Errorf("cannot parse the hunk header %q: %w", text, err)
			}
		case inHeader:
			if path, ok := strings.CutPrefix(text, "+++ "); ok {
				next.path = strings.TrimSuffix(path, "\t")
			}
		case strings.HasPrefix(text, "-"):
			c.removed[withoutSpace(text[1:])]++
		case strings.HasPrefix(text, "+"):
			next.text = text[1:]
			c.addLine(next)
			next.number++
		}
	}
	return nil
}

// addUntracked records every line of the untracked files as added.
func (c *changes) addUntracked(root string) error {
	paths, err := git(root, slices.Concat([]string{"ls-files", "-z", "--others", "--exclude-standard"}, goSources)...)
	if err != nil {
		return err
	}
	for path := range strings.FieldsFuncSeq(paths, func(r rune) bool { return r == 0 }) {
		source, err := os.ReadFile(filepath.Join(root, path))
		if errors.Is(err, fs.ErrNotExist) {
			continue // a dangling link, such as an editor's lock file
		}
		if err != nil {
			return err
		}
		for i, text := range strings.Split(string(source), "\n") {
			c.addLine(line{path: path, number: i + 1, text: text})
		}
	}
	return nil
}

func columns(text string) int {
	text = strings.TrimSuffix(text, "\r")
	return utf8.RuneCountInString(text) + (tabColumns-1)*strings.Count(text, "\t")
}

// withoutSpace removes the white space that gofmt changes when it indents or aligns a line.
func withoutSpace(text string) string { return strings.Join(strings.Fields(text), "") }

// isGenerated reports whether the file has Go's standard comment for generated code.
func isGenerated(path string) bool {
	file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.PackageClauseOnly|parser.ParseComments)
	return err == nil && ast.IsGenerated(file)
}

// git runs git in dir and returns the standard output.
func git(dir string, args ...string) (string, error) {
	var stderr bytes.Buffer
	cmd := exec.Command("git", args...)
	cmd.Dir = dir
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("git %s: %w: %s", strings.Join(args, " "), err, bytes.TrimSpace(stderr.Bytes()))
	}
	return string(out), nil
}
