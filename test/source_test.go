// Package test checks the structure of the repository: import layers, purity, the dependencies of
// the shim, and documentation that mirrors the code. Its subdirectories hold the integration tests
// and benchmarks.
package test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"golang.org/x/tools/go/packages"
)

const module = "llmos"

// sourceFile is a parsed Go file of the repository.
type sourceFile struct {
	path string // relative to the root, with slashes
	dir  string
	file *ast.File
	test bool
}

// isGenerated reports whether a code generator wrote the file.
func (s sourceFile) isGenerated() bool { return strings.HasSuffix(s.path, ".pb.go") }

var fset = token.NewFileSet()

// repositorySources returns every Go file of the repository. The files are parsed only once.
func repositorySources(t *testing.T) []sourceFile {
	t.Helper()
	out, err := readSources()
	if err != nil {
		t.Fatal(err)
	}
	if len(out) < 20 {
		t.Fatalf("readSources() found %d Go files, want at least 20", len(out))
	}
	return out
}

var readSources = sync.OnceValues(func() (out []sourceFile, err error) {
	root, err := filepath.Abs("..")
	if err != nil {
		return nil, err
	}
	err = filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() && path != root && (strings.HasPrefix(d.Name(), ".") || d.Name() == "bin" || d.Name() == "testdata" || d.Name() == "node_modules") {
			return filepath.SkipDir
		}
		if d.IsDir() || !strings.HasSuffix(path, ".go") {
			return nil
		}
		src, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		f, err := parser.ParseFile(fset, path, src, parser.ParseComments)
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(root, path)
		if err != nil {
			return err
		}
		rel = filepath.ToSlash(rel)
		out = append(out, sourceFile{path: rel, dir: filepath.ToSlash(filepath.Dir(rel)), file: f, test: strings.HasSuffix(rel, "_test.go")})
		return nil
	})
	return out, err
})

// isWithinDir reports whether path is dir or is inside dir.
func isWithinDir(path, dir string) bool { return path == dir || strings.HasPrefix(path, dir+"/") }

// imports returns the file's imports. Packages of this module are relative to the repository root.
func (s sourceFile) imports() []string {
	var paths []string
	for _, imp := range s.file.Imports {
		paths = append(paths, strings.TrimPrefix(strings.Trim(imp.Path.Value, `"`), module+"/"))
	}
	return paths
}

// loadPackages loads the packages in dirs, which are relative to the repository root.
func loadPackages(t *testing.T, mode packages.LoadMode, dirs ...string) []*packages.Package {
	t.Helper()
	var patterns []string
	for _, dir := range dirs {
		patterns = append(patterns, module+"/"+dir)
	}
	loaded, err := packages.Load(&packages.Config{Mode: mode | packages.NeedName, Dir: ".."}, patterns...)
	if err != nil {
		t.Fatal(err)
	}
	if packages.PrintErrors(loaded) > 0 || len(loaded) != len(dirs) {
		t.Fatalf("packages.Load(%v) returned %d packages or printed errors, want %d without errors", dirs, len(loaded), len(dirs))
	}
	return loaded
}

// packageDir returns the directory of p, relative to the repository root.
func packageDir(p *packages.Package) string { return strings.TrimPrefix(p.PkgPath, module+"/") }
