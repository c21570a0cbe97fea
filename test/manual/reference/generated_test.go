// Package reference generates the pages in docs/reference from the code. Each test fails if its
// page is stale, and `make docs` updates the pages.
//
// A page has handwritten text and generated regions. A region starts with the line
// "<!-- generated: NAME -->" and ends with the line "<!-- end generated -->".
package reference

import (
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

var rewrite = flag.Bool("rewrite", false, "update the pages in docs/reference")

// repositoryRoot is the root of the repository, relative to this package.
const repositoryRoot = "../../.."

func referencePath(name string) string {
	return filepath.Join(repositoryRoot, "docs", "reference", name)
}

// checkGeneratedFileIsCurrent compares a file in docs/reference with want. With -rewrite, it updates the
// file.
func checkGeneratedFileIsCurrent(t *testing.T, name, want string) {
	t.Helper()
	got, err := os.ReadFile(referencePath(name))
	switch {
	case err == nil && string(got) == want:
	case !*rewrite:
		t.Errorf("docs/reference/%s is stale; run make docs", name)
	default:
		if err := os.WriteFile(referencePath(name), []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// checkGeneratedRegion is like checkGeneratedFileIsCurrent for one generated region of a page.
func checkGeneratedRegion(t *testing.T, page, region, want string) {
	t.Helper()
	text, err := os.ReadFile(referencePath(page))
	if err != nil {
		t.Fatal(err)
	}
	begin, end := "<!-- generated: "+region+" -->\n", "<!-- end generated -->\n"
	before, rest, _ := strings.Cut(string(text), begin)
	_, after, found := strings.Cut(rest, end)
	if !found {
		t.Fatalf("docs/reference/%s needs these two lines:\n%s%s", page, begin, end)
	}
	checkGeneratedFileIsCurrent(t, page, before+begin+"\n"+strings.TrimSpace(want)+"\n\n"+end+after)
}

// markdownTable formats a Markdown table. The cells are Markdown.
func markdownTable(header []string, rows [][]string) string {
	var text strings.Builder
	escape := strings.NewReplacer("|", `\|`, "\n", " ")
	for i, row := range append([][]string{header}, rows...) {
		for _, cell := range row {
			text.WriteString("| " + escape.Replace(cell) + " ")
		}
		text.WriteString("|\n")
		if i == 0 {
			text.WriteString(strings.Repeat("|---", len(header)) + "|\n")
		}
	}
	return text.String()
}

// inlineCode formats text as inline code. Empty text stays empty.
func inlineCode(text string) string {
	if text == "" {
		return ""
	}
	return "`" + text + "`"
}

// escapeMarkdown escapes the characters of plain text that Markdown would treat as markup.
var escapeMarkdown = strings.NewReplacer(`\`, `\\`, "<", `\<`, "*", `\*`, "$", `\$`, "~", `\~`).Replace
