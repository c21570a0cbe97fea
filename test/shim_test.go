package test

import (
	"go/build"
	"testing"

	"golang.org/x/tools/go/packages"
)

// TestShimLinksNoHeavyOrCgoPackages keeps the shim small. A shim starts for every task, so each
// task pays for the memory and initialization of every package that the shim links.
func TestShimLinksNoHeavyOrCgoPackages(t *testing.T) {
	withCgo := build.Default
	withCgo.CgoEnabled = true
	shim := loadPackages(t, packages.NeedImports|packages.NeedDeps|packages.NeedFiles|packages.NeedModule, "cmd/shim")
	for p := range packages.Postorder(shim) {
		if p.Module == nil {
			continue // the standard library builds without cgo
		}
		for _, imported := range p.Imports {
			if isWithinDir(imported.PkgPath, "google.golang.org/protobuf") || isWithinDir(imported.PkgPath, "google.golang.org/grpc") {
				t.Fatalf("the shim links %s through %s, want no protobuf or gRPC", imported.PkgPath, p.PkgPath)
			}
		}
		files, err := withCgo.ImportDir(p.Dir, 0)
		if err != nil {
			t.Fatal(err)
		}
		if len(files.CgoFiles) > 0 {
			t.Errorf("the shim links %s, which uses cgo in %v; want no cgo", p.PkgPath, files.CgoFiles)
		}
	}
}
