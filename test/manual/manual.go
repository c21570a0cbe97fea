// Package manual reads the README and the pages in docs, so that tests can check and run their
// examples. The tests of this package check all links and examples, and generate docs/reference.
//
// The info string of a fenced code block has a language and optional attributes:
//
//	```sh run                TestUserManualExamplesRunSuccessfully in test/e2e runs the block.
//	```sh host=10.0.0.1      A test of several hosts runs the block on that host.
//	```sh test=NAME          A test that needs a special setup selects the block by this name.
//	```yaml file=train.yaml  The block is written to that file before later blocks run.
//	```yaml kind=queues      The block is a queue file. Other kinds are access, agent and server.
//
// A YAML block without a kind is a job file, or a Prometheus configuration if it has scrape_configs.
package manual

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"unicode"

	"github.com/yuin/goldmark"
	"github.com/yuin/goldmark/ast"
	"github.com/yuin/goldmark/extension"
	"github.com/yuin/goldmark/text"

	"llmos/test/harness/rig"
)

// Page is a parsed Markdown file.
type Page struct {
	Path    string // relative to the repository
	Text    string
	Blocks  []Block
	Spans   []string // inline code
	Links   []string // destinations of links and images
	Anchors []string // the anchor that GitHub gives each heading
}

// Block is a fenced code block.
type Block struct {
	Page       string
	Line       int    // line number of the first line of Text
	Section    string // the preceding second-level heading
	Language   string
	Attributes map[string]string // an attribute without "=" has an empty value
	Text       string
}

// Has reports whether the block has the attribute.
func (b Block) Has(attribute string) bool {
	_, ok := b.Attributes[attribute]
	return ok
}

// Position returns the page and line of the block, for messages.
func (b Block) Position() string { return fmt.Sprintf("%s:%d", b.Page, b.Line) }

// Read reads the page at a path that is relative to the repository.
func Read(path string) (*Page, error) {
	root, err := rig.Root()
	if err != nil {
		return nil, err
	}
	src, err := os.ReadFile(filepath.Join(root, path))
	if err != nil {
		return nil, err
	}
	return Parse(path, src), nil
}

// ReadAll reads the README, the changelog and every page in docs.
func ReadAll() ([]*Page, error) {
	root, err := rig.Root()
	if err != nil {
		return nil, err
	}
	readme, err := Read("README.md")
	if err != nil {
		return nil, err
	}
	changelog, err := Read("CHANGELOG.md")
	if err != nil {
		return nil, err
	}
	pages := []*Page{readme, changelog}
	err = fs.WalkDir(os.DirFS(root), "docs", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".md" {
			return err
		}
		page, err := Read(path)
		pages = append(pages, page)
		return err
	})
	return pages, err
}

// Parse parses GitHub-flavored Markdown.
func Parse(path string, src []byte) *Page {
	page := &Page{Path: path, Text: string(src)}
	section, anchorUses := "", map[string]int{}
	tree := goldmark.New(goldmark.WithExtensions(extension.Table)).Parser().Parse(text.NewReader(src))
	_ = ast.Walk(tree, func(node ast.Node, entering bool) (ast.WalkStatus, error) { // the visitor returns no errors
		if !entering {
			return ast.WalkContinue, nil
		}
		switch n := node.(type) {
		case *ast.Heading:
			title := plainText(n, src)
			if n.Level == 2 {
				section = title
			}
			anchor := Anchor(title)
			if anchorUses[anchor]++; anchorUses[anchor] > 1 {
				anchor = fmt.Sprintf("%s-%d", anchor, anchorUses[anchor]-1)
			}
			page.Anchors = append(page.Anchors, anchor)
		case *ast.FencedCodeBlock:
			block := parseBlock(n, src)
			block.Page, block.Section = path, section
			page.Blocks = append(page.Blocks, block)
		case *ast.CodeSpan:
			page.Spans = append(page.Spans, plainText(n, src))
		case *ast.Link:
			page.Links = append(page.Links, string(n.Destination))
		case *ast.Image:
			page.Links = append(page.Links, string(n.Destination))
		}
		return ast.WalkContinue, nil
	})
	return page
}

func parseBlock(n *ast.FencedCodeBlock, src []byte) Block {
	block := Block{Language: string(n.Language(src)), Attributes: map[string]string{}, Text: string(n.Lines().Value(src))}
	if n.Lines().Len() > 0 {
		block.Line = 1 + bytes.Count(src[:n.Lines().At(0).Start], []byte("\n"))
	}
	if n.Info != nil {
		for _, attribute := range strings.Fields(string(n.Info.Value(src)))[1:] {
			name, value, _ := strings.Cut(attribute, "=")
			block.Attributes[name] = value
		}
	}
	return block
}

// plainText returns the text of an inline node without markup.
func plainText(n ast.Node, src []byte) string {
	if t, ok := n.(*ast.Text); ok {
		return strings.ReplaceAll(string(t.Value(src)), "\n", " ")
	}
	var all strings.Builder
	for child := n.FirstChild(); child != nil; child = child.NextSibling() {
		all.WriteString(plainText(child, src))
	}
	return all.String()
}

// Anchor returns the anchor that GitHub gives a heading.
func Anchor(heading string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case r == ' ':
			return '-'
		case r == '-' || r == '_' || unicode.IsLetter(r) || unicode.IsDigit(r):
			return unicode.ToLower(r)
		}
		return -1
	}, heading)
}
