package reference

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// inspectSource calls visit for every syntax node of the Go files at or below paths. It skips
// tests, generated protobuf code and code generators. paths and file are relative to the
// repository.
func inspectSource(t *testing.T, visit func(file string, n ast.Node), paths ...string) {
	t.Helper()
	for _, root := range paths {
		err := filepath.WalkDir(filepath.Join(repositoryRoot, root), func(path string, entry fs.DirEntry, err error) error {
			switch {
			case err != nil:
				return err
			case entry.IsDir() && slices.Contains([]string{"testdata", "node_modules", "generate"}, entry.Name()):
				return filepath.SkipDir
			case !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") || strings.HasSuffix(path, ".pb.go"):
				return nil
			}
			parsed, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
			if err != nil {
				return err
			}
			for n := range ast.Preorder(parsed) {
				visit(strings.TrimPrefix(path, repositoryRoot+"/"), n)
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}

// stringLiteral returns the value of a string literal, or "" for any other node.
func stringLiteral(n ast.Node) string {
	if lit, ok := n.(*ast.BasicLit); ok && lit.Kind == token.STRING {
		text, _ := strconv.Unquote(lit.Value)
		return text
	}
	return ""
}

// identifierName returns "name" for the expressions name and x.name, or "" for any other node.
func identifierName(n ast.Node) string {
	switch n := n.(type) {
	case *ast.Ident:
		return n.Name
	case *ast.SelectorExpr:
		return n.Sel.Name
	}
	return ""
}

// checkEveryItemIsDescribed fails unless the items that the code has are exactly the items that have a
// description. kind names an item in messages.
func checkEveryItemIsDescribed[A, B any](t *testing.T, kind string, inCode map[string]A, described map[string]B) {
	t.Helper()
	for _, name := range missingKeys(described, inCode) {
		t.Errorf("the %s %s has no description; add one in test/manual/reference and run make docs", kind, name)
	}
	for _, name := range missingKeys(inCode, described) {
		t.Errorf("the code no longer has the %s %s; delete its description in test/manual/reference and run make docs", kind, name)
	}
}

// missingKeys returns the sorted keys that are in the map want but not in the map have.
func missingKeys[A, B any](have map[string]A, want map[string]B) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(want)), func(name string) bool { _, found := have[name]; return found })
}

// codeList formats names as a comma-separated list of inline code.
func codeList(names []string) string { return inlineCode(strings.Join(names, "`, `")) }
