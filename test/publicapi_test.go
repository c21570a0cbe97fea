package test

import (
	"flag"
	"fmt"
	"go/types"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"golang.org/x/tools/go/packages"
)

// publicPackages are the Go packages that outside programs may import. All others are internal.
var publicPackages = []string{
	"proto/client",
	"proto/fault",
	"proto/indices",
	"proto/llmos/v1",
	"transport/codec/gradient",
	"transport/collective",
}

var extendAPI = flag.Bool("extend-api", false, "add new exported names to the lists in testdata/api")

// TestPublicGoAPIStaysCompatible compares each public package with its list in testdata/api. The
// lists only grow: -extend-api adds lines and never removes any.
func TestPublicGoAPIStaysCompatible(t *testing.T) {
	for _, p := range loadPackages(t, packages.NeedTypes, publicPackages...) {
		file := "testdata/api/" + strings.ReplaceAll(packageDir(p), "/", "_") + ".txt"
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		listed, current := slices.Sorted(strings.Lines(string(text))), exportedAPI(p.Types)
		for _, line := range missingFrom(current, listed) {
			t.Errorf("%s removed or changed a name that outside programs may use: %s", packageDir(p), line)
		}
		added := missingFrom(listed, current)
		if *extendAPI {
			extended := slices.Sorted(slices.Values(append(listed, added...)))
			if err := os.WriteFile(file, []byte(strings.Join(extended, "")), 0o644); err != nil {
				t.Fatal(err)
			}
		} else if len(added) > 0 {
			t.Errorf("%s has new exported names. To support them in every later release, run\n"+
				"go test ./test -run TestPublicGoAPIStaysCompatible -extend-api\n%s", packageDir(p), strings.Join(added, ""))
		}
	}
}

// missingFrom returns the lines that sorted does not contain.
func missingFrom(sorted, lines []string) []string {
	return slices.DeleteFunc(slices.Clone(lines), func(line string) bool {
		_, found := slices.BinarySearch(sorted, line)
		return found
	})
}

// exportedAPI returns one sorted line for each exported name, field and method of pkg.
func exportedAPI(pkg *types.Package) []string {
	var lines []string
	add := func(format string, args ...any) { lines = append(lines, fmt.Sprintf(format+"\n", args...)) }
	describe := func(typ types.Type) string { return typeString(pkg, typ) }
	for _, name := range pkg.Scope().Names() {
		obj := pkg.Scope().Lookup(name)
		if !obj.Exported() {
			continue
		}
		switch obj := obj.(type) {
		case *types.Const:
			add("%s const %s", name, describe(obj.Type()))
		case *types.Var:
			add("%s var %s", name, describe(obj.Type()))
		case *types.Func:
			add("%s %s", name, describe(obj.Type()))
		case *types.TypeName:
			methodsOf := types.Type(types.NewPointer(obj.Type()))
			switch underlying := obj.Type().Underlying().(type) {
			case *types.Struct:
				add("%s type struct", name)
				for field := range underlying.Fields() {
					if field.Exported() {
						add("%s.%s field %s", name, field.Name(), describe(field.Type()))
					}
				}
			case *types.Interface:
				add("%s type interface", name)
				methodsOf = underlying
			default:
				add("%s type %s", name, describe(underlying))
			}
			for method := range types.NewMethodSet(methodsOf).Methods() {
				if method.Obj().Exported() {
					add("%s.%s %s", name, method.Obj().Name(), describe(method.Type()))
				}
			}
		}
	}
	slices.Sort(lines)
	return lines
}

var lowercaseName = regexp.MustCompile(`\b[a-z][\w.]*`)

// typeString formats typ without the names of parameters and unexported types, because callers
// cannot depend on those names.
func typeString(pkg *types.Package, typ types.Type) string {
	text := types.TypeString(withoutParamNames(typ), func(other *types.Package) string {
		if other == pkg {
			return ""
		}
		return other.Name()
	})
	return lowercaseName.ReplaceAllStringFunc(text, func(name string) string {
		if _, isType := pkg.Scope().Lookup(name).(*types.TypeName); isType {
			return "unexported"
		}
		return name
	})
}

func withoutParamNames(typ types.Type) types.Type {
	sig, ok := typ.(*types.Signature)
	if !ok {
		return typ
	}
	unnamed := func(tuple *types.Tuple) *types.Tuple {
		var params []*types.Var
		for v := range tuple.Variables() {
			params = append(params, types.NewParam(0, nil, "", withoutParamNames(v.Type())))
		}
		return types.NewTuple(params...)
	}
	return types.NewSignatureType(nil, nil, nil, unnamed(sig.Params()), unnamed(sig.Results()), sig.Variadic())
}
