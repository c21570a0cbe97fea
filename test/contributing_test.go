package test

import (
	"go/ast"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var codeSpan = regexp.MustCompile("`([^`\n]+)`")

func readContributing(t *testing.T) string {
	t.Helper()
	text, err := os.ReadFile("../CONTRIBUTING.md")
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// TestFunctionsNamedInContributingGuideExist checks that each file in the walkthroughs in
// CONTRIBUTING.md declares the functions that are listed next to the file.
func TestFunctionsNamedInContributingGuideExist(t *testing.T) {
	declared := map[string][]string{}
	for _, s := range repositorySources(t) {
		for _, decl := range s.file.Decls {
			if fn, ok := decl.(*ast.FuncDecl); ok {
				declared[s.path] = append(declared[s.path], fn.Name.Name)
			}
		}
	}
	for _, heading := range []string{"Life of a job", "Life of a checkpoint"} {
		checkWalkthrough(t, heading, declared)
	}
}

// checkWalkthrough checks the table under heading. declared maps each file to its functions.
func checkWalkthrough(t *testing.T, heading string, declared map[string][]string) {
	_, section, _ := strings.Cut(readContributing(t), "\n### "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n#")
	checked := 0
	for line := range strings.Lines(section) {
		cells := strings.Split(line, "|")
		if len(cells) != 5 {
			continue
		}
		file := strings.Trim(cells[2], " `")
		for _, function := range codeSpan.FindAllStringSubmatch(cells[3], -1) {
			checked++
			if !slices.Contains(declared[file], function[1]) {
				t.Errorf("%s has no function %s, but CONTRIBUTING.md lists it; update the guide", file, function[1])
			}
		}
	}
	if checked == 0 {
		t.Errorf("CONTRIBUTING.md lists no functions under %q, want a table of them", heading)
	}
}

// TestPathsInContributingGuideExist checks that every file and directory named in CONTRIBUTING.md
// and .ci/README.md exists.
func TestPathsInContributingGuideExist(t *testing.T) {
	for _, page := range []string{"CONTRIBUTING.md", ".ci/README.md"} {
		text, err := os.ReadFile(filepath.Join("..", page))
		if err != nil {
			t.Fatal(err)
		}
		for _, span := range codeSpan.FindAllStringSubmatch(string(text), -1) {
			path := span[1]
			if _, ours := layers[firstPathElement(path)]; !ours {
				continue
			}
			if _, err := os.Stat(filepath.Join("..", path)); err != nil {
				t.Errorf("%s names %s, which does not exist; update the page", page, path)
			}
		}
	}
}
