package test

import (
	"flag"
	"fmt"
	"go/doc"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
)

var rewrite = flag.Bool("rewrite", false, "regenerate the package index in CONTRIBUTING.md")

// These lines enclose the package index in CONTRIBUTING.md.
const (
	packageIndexStart = "<!-- begin package index -->\n"
	packageIndexEnd   = "<!-- end package index -->\n"
)

// TestContributingGuideListsEveryPackage checks that the package index in CONTRIBUTING.md matches
// the package comments.
func TestContributingGuideListsEveryPackage(t *testing.T) {
	before, rest, hasStart := strings.Cut(readContributing(t), packageIndexStart)
	got, after, hasEnd := strings.Cut(rest, packageIndexEnd)
	if !hasStart || !hasEnd {
		t.Fatalf("CONTRIBUTING.md has no package index, want one between %q and %q", packageIndexStart, packageIndexEnd)
	}
	want := renderPackageIndex(packageSummaries(t))
	if got == want {
		return
	}
	if *rewrite {
		text := before + packageIndexStart + want + packageIndexEnd + after
		if err := os.WriteFile("../CONTRIBUTING.md", []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	for line := range strings.Lines(want) {
		if !strings.Contains(got, line) {
			t.Logf("missing: %s", line)
		}
	}
	t.Errorf("the package index in CONTRIBUTING.md is out of date; run: go test ./test -run %s -rewrite", t.Name())
}

// packageSummaries maps each package's directory to the first sentence of its package comment,
// without the leading "Package name" or "Command name".
func packageSummaries(t *testing.T) map[string]string {
	summaries := map[string]string{}
	for _, s := range repositorySources(t) {
		if s.isGenerated() {
			continue
		}
		sentence := new(doc.Package).Synopsis(s.file.Doc.Text())
		// The comment of a test file counts only if the other files have none.
		if summaries[s.dir] == "" || (sentence != "" && !s.test) {
			summaries[s.dir] = sentence
		}
	}
	for dir, sentence := range summaries {
		words := strings.SplitN(sentence, " ", 3)
		if len(words) < 3 || (words[0] != "Package" && words[0] != "Command") {
			t.Errorf(`the package comment of %s starts with %q, want "Package NAME ..." or "Command NAME ..."`, dir, sentence)
			continue
		}
		summary := strings.TrimPrefix(words[2], "is ")
		summaries[dir] = strings.ToUpper(summary[:1]) + summary[1:]
	}
	return summaries
}

// renderPackageIndex returns one collapsed Markdown table for each top-level directory.
func renderPackageIndex(summaries map[string]string) string {
	rows := map[string][]string{}
	for _, dir := range slices.Sorted(maps.Keys(summaries)) {
		top := firstPathElement(dir)
		summary := strings.ReplaceAll(summaries[dir], "|", `\|`)
		rows[top] = append(rows[top], fmt.Sprintf("| `%s` | %s |\n", dir, summary))
	}
	var b strings.Builder
	for _, top := range slices.Sorted(maps.Keys(rows)) {
		title := top
		if top == "." {
			title = "The repository root"
		}
		fmt.Fprintf(&b, "\n<details><summary>%s</summary>\n\n", title)
		b.WriteString("| Package | Summary |\n|---|---|\n")
		b.WriteString(strings.Join(rows[top], ""))
		b.WriteString("\n</details>\n")
	}
	b.WriteString("\n")
	return b.String()
}
