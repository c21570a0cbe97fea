package manual

import (
	"fmt"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"llmos/test/harness/rig"
)

func repositoryRoot(t *testing.T) string {
	t.Helper()
	root, err := rig.Root()
	if err != nil {
		t.Fatal(err)
	}
	return root
}

func readAllPages(t *testing.T) []*Page {
	t.Helper()
	pages, err := ReadAll()
	if err != nil {
		t.Fatal(err)
	}
	return pages
}

// checkLinkTargetExists checks that a link leads to an existing file and heading. A link to another site is
// only checked for syntax, because tests have no network.
func checkLinkTargetExists(root string, from *Page, link string) error {
	u, err := url.Parse(link)
	switch {
	case err != nil:
		return err
	case u.Scheme == "https" && u.Host != "":
		return nil
	case u.Scheme != "" || path.IsAbs(u.Path):
		return fmt.Errorf("link %s: use a relative path or an https URL", link)
	}
	target := from
	if u.Path != "" {
		file := path.Join(path.Dir(from.Path), u.Path)
		if _, err := os.Stat(filepath.Join(root, file)); err != nil {
			return fmt.Errorf("link %s: %s does not exist", link, file)
		}
		if u.Fragment == "" {
			return nil
		}
		if target, err = Read(file); err != nil {
			return err
		}
	}
	if !slices.Contains(target.Anchors, u.Fragment) {
		return fmt.Errorf("link %s: %s has no such heading", link, target.Path)
	}
	return nil
}

// TestMarkdownLinksResolve checks the links of every Markdown file in the repository.
func TestMarkdownLinksResolve(t *testing.T) {
	root := repositoryRoot(t)
	checked := 0
	err := filepath.WalkDir(root, func(file string, entry os.DirEntry, err error) error {
		if err != nil {
			return err
		}
		name := entry.Name()
		if entry.IsDir() && file != root && (name == "node_modules" || name == "bin" || name == "testdata" || name[0] == '.') {
			return filepath.SkipDir
		}
		if filepath.Ext(name) != ".md" {
			return nil
		}
		page, err := Read(strings.TrimPrefix(file, root+"/"))
		if err != nil {
			return err
		}
		for _, link := range page.Links {
			checked++
			if err := checkLinkTargetExists(root, page, link); err != nil {
				t.Errorf("%s has a broken link: %v", page.Path, err)
			}
		}
		return nil
	})
	if err != nil || checked == 0 {
		t.Errorf("the walk over the Markdown files checked %d links and returned %v, want at least one link and nil", checked, err)
	}
}

func TestBrokenLinksAreReported(t *testing.T) {
	page := Parse("docs/example.md", []byte("## Roles (RBAC)\n\n## `gpu_share`\n\n## Roles (RBAC)\n"))
	for link, want := range map[string]string{
		"#roles-rbac":              "",
		"#roles-rbac-1":            "",
		"#gpu_share":               "",
		"../CONTRIBUTING.md#terms": "",
		"https://example.org/page": "",
		"#roles":                   "link #roles: docs/example.md has no such heading",
		"../CONTRIBUTING.md#other": "link ../CONTRIBUTING.md#other: CONTRIBUTING.md has no such heading",
		"missing.md":               "link missing.md: docs/missing.md does not exist",
		"/README.md":               "link /README.md: use a relative path or an https URL",
	} {
		if got := errorText(checkLinkTargetExists(repositoryRoot(t), page, link)); got != want {
			t.Errorf("checkLinkTargetExists(%q) = %q, want %q", link, got, want)
		}
	}
}

func TestIndexLinksToEveryPage(t *testing.T) {
	index, err := Read("docs/README.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, page := range readAllPages(t) {
		name, isInManual := strings.CutPrefix(page.Path, "docs/")
		if isInManual && page.Path != index.Path && !slices.Contains(index.Links, name) {
			t.Errorf("%s does not link to %s, want a link to every page", index.Path, name)
		}
	}
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}
