// Package crossbuild checks the llmos client for macOS and Windows on a Linux machine.
package crossbuild

import (
	"bytes"
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// TestClientTypeChecksOnOtherPlatforms type-checks the llmos binary from source, without the
// function bodies of dependencies. That takes seconds, whereas compiling takes minutes per platform.
func TestClientTypeChecksOnOtherPlatforms(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make check")
	}
	for _, platform := range []string{"darwin/arm64", "darwin/amd64", "windows/amd64"} {
		t.Run(platform, func(t *testing.T) {
			goos, goarch, _ := strings.Cut(platform, "/")
			typeCheckForPlatform(t, goos, goarch)
		})
	}
}

type listedPackage struct {
	ImportPath, Dir string
	GoFiles         []string
	ImportMap       map[string]string
	Error           *struct{ Err string }
}

// listDependencies returns the packages of the llmos binary. Each package follows its imports.
func listDependencies(t *testing.T, goos, goarch string) (packages []listedPackage) {
	cmd := exec.CommandContext(t.Context(), "go", "list", "-e", "-deps", "-json=ImportPath,Dir,GoFiles,ImportMap,Error", "llmos/cmd/llmos")
	cmd.Env = append(os.Environ(), "GOOS="+goos, "GOARCH="+goarch, "CGO_ENABLED=0")
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go list: %v\n%s", err, &stderr)
	}
	for decoder := json.NewDecoder(bytes.NewReader(out)); decoder.More(); {
		var p listedPackage
		if err := decoder.Decode(&p); err != nil {
			t.Fatal(err)
		}
		packages = append(packages, p)
	}
	return packages
}

type importerFunc func(path string) (*types.Package, error)

func (f importerFunc) Import(path string) (*types.Package, error) { return f(path) }

func typeCheckForPlatform(t *testing.T, goos, goarch string) {
	fset := token.NewFileSet()
	checked := map[string]*types.Package{"unsafe": types.Unsafe}
	for _, p := range listDependencies(t, goos, goarch) {
		if p.Error != nil {
			t.Errorf("%s: %s", p.ImportPath, p.Error.Err)
		}
		if checked[p.ImportPath] != nil {
			continue
		}
		var files []*ast.File
		for _, name := range p.GoFiles {
			file, err := parser.ParseFile(fset, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			files = append(files, file)
		}
		config := types.Config{
			IgnoreFuncBodies: !strings.HasPrefix(p.ImportPath, "llmos/"),
			Sizes:            types.SizesFor("gc", goarch),
			Error:            func(err error) { t.Error(err) },
			Importer: importerFunc(func(path string) (*types.Package, error) {
				if vendored, ok := p.ImportMap[path]; ok {
					path = vendored
				}
				return checked[path], nil
			}),
		}
		checked[p.ImportPath], _ = config.Check(p.ImportPath, fset, files, nil) // Error has received every error
	}
	if main := checked["llmos/cmd/llmos"]; main == nil || main.Scope().Lookup("main") == nil {
		t.Error("the main package was not checked")
	}
}
