package test

import (
	"go/ast"
	"path/filepath"
	"testing"
)

func TestEveryPackageHasOnePackageComment(t *testing.T) {
	docs := map[string]int{}
	for _, s := range repositorySources(t) {
		if s.isGenerated() || (s.test && s.dir != "test") {
			continue
		}
		n := docs[s.dir]
		if s.file.Doc != nil {
			n++
		}
		docs[s.dir] = n
	}
	for dir, n := range docs {
		if n != 1 {
			t.Errorf("%s: %d files have a package comment, want exactly one", dir, n)
		}
		for _, vague := range []string{"util", "utils", "helper", "helpers", "common", "misc"} {
			if filepath.Base(dir) == vague {
				t.Errorf("the package %s has a vague name; name it after what it provides", dir)
			}
		}
	}
}

func TestExportedNamesHaveDocComments(t *testing.T) {
	for _, s := range repositorySources(t) {
		if s.test || s.isGenerated() || s.file.Name.Name == "main" {
			continue
		}
		for _, decl := range s.file.Decls {
			switch d := decl.(type) {
			case *ast.FuncDecl:
				if d.Name.IsExported() && d.Doc == nil && !hasUnexportedReceiver(d) && !standardMethods[d.Name.Name] {
					t.Errorf("%s: the exported func %s has no doc comment, want one", s.path, d.Name.Name)
				}
			case *ast.GenDecl:
				checkSpecsDocumented(t, s, d)
			}
		}
	}
}

// standardMethods lists the methods that a standard interface already documents.
var standardMethods = map[string]bool{"String": true, "Error": true, "Unwrap": true, "Len": true, "Less": true, "Swap": true,
	"Close": true, "Read": true, "Write": true, "Addr": true, "MarshalJSON": true, "UnmarshalJSON": true}

func hasUnexportedReceiver(d *ast.FuncDecl) bool {
	if d.Recv == nil || len(d.Recv.List) == 0 {
		return false
	}
	typ := d.Recv.List[0].Type
	if star, ok := typ.(*ast.StarExpr); ok {
		typ = star.X
	}
	if index, ok := typ.(*ast.IndexExpr); ok {
		typ = index.X
	}
	id, ok := typ.(*ast.Ident)
	return ok && !id.IsExported()
}

func checkSpecsDocumented(t *testing.T, s sourceFile, d *ast.GenDecl) {
	for _, spec := range d.Specs {
		switch sp := spec.(type) {
		case *ast.TypeSpec:
			if sp.Name.IsExported() && d.Doc == nil && sp.Doc == nil && sp.Comment == nil {
				t.Errorf("%s: the exported type %s has no doc comment, want one", s.path, sp.Name.Name)
			}
		case *ast.ValueSpec:
			for _, name := range sp.Names {
				if name.IsExported() && d.Doc == nil && sp.Doc == nil && sp.Comment == nil {
					t.Errorf("%s: the exported name %s has no doc comment, want one", s.path, name.Name)
				}
			}
		}
	}
}
