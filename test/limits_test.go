package test

import (
	"go/ast"
	"go/constant"
	"go/parser"
	"go/types"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"
)

// limitRow matches a row of the table of limits: the description, the value and the constants.
var limitRow = regexp.MustCompile(`^\| ([^|]+) \| ([^|]+?) <!-- ([^|]+) --> \|`)

// unitSizes maps each unit in the table to its size. Durations are in milliseconds.
var unitSizes = map[string]int64{"": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30, "TiB": 1 << 40,
	"seconds": 1000, "minutes": 60_000, "hours": 3_600_000, "days": 24 * 3_600_000}

// TestDocumentedLimitsMatchConstants checks that each limit in docs/reference/limits.md equals the
// constants that its row names.
func TestDocumentedLimitsMatchConstants(t *testing.T) {
	text, err := os.ReadFile("../docs/reference/limits.md")
	if err != nil {
		t.Fatal(err)
	}
	all, rows := newConstantEvaluator(t), 0
	for line := range strings.Lines(string(text)) {
		if !strings.HasPrefix(line, "| ") || strings.HasPrefix(line, "| Limit |") {
			continue
		}
		row := limitRow.FindStringSubmatch(line)
		if row == nil {
			t.Errorf("a row of limits.md names no constant, want a comment with DIRECTORY.NAME: %s", line)
			continue
		}
		rows++
		number, unit, _ := strings.Cut(strings.ReplaceAll(row[2], ",", ""), " ")
		documented, err := strconv.ParseInt(number, 10, 64)
		if err != nil || unitSizes[unit] == 0 {
			t.Errorf("limits.md, row %s: cannot parse the limit %q, want a number with an optional unit", row[1], row[2])
			continue
		}
		for name := range strings.FieldsSeq(row[3]) {
			if actual := all.evaluate(t, name); actual != documented*unitSizes[unit] {
				t.Errorf("%s: the documented limit is %s (%d), but %s is %d", row[1], row[2], documented*unitSizes[unit], name, actual)
			}
		}
	}
	if rows < 40 {
		t.Errorf("limits.md has %d rows of limits, want at least 40", rows)
	}
}

// constantEvaluator evaluates constants by type-checking packages without function bodies or
// external imports.
type constantEvaluator struct {
	files map[string][]*ast.File
	known map[string]*types.Package
}

// timeSource declares the parts of package time that constants use.
const timeSource = `package time
type Duration int64
const (
	Nanosecond  Duration = 1
	Microsecond = 1000 * Nanosecond
	Millisecond = 1000 * Microsecond
	Second      = 1000 * Millisecond
	Minute      = 60 * Second
	Hour        = 60 * Minute
)`

func newConstantEvaluator(t *testing.T) *constantEvaluator {
	p := &constantEvaluator{files: map[string][]*ast.File{}, known: map[string]*types.Package{}}
	for _, s := range repositorySources(t) {
		if !s.test {
			p.files[module+"/"+s.dir] = append(p.files[module+"/"+s.dir], s.file)
		}
	}
	clock, err := parser.ParseFile(fset, "time.go", timeSource, 0)
	if err != nil {
		t.Fatal(err)
	}
	p.files["time"] = []*ast.File{clock}
	return p
}

// Import returns a package of this module, or an empty package for any other path.
func (cn *constantEvaluator) Import(path string) (*types.Package, error) {
	if cn.known[path] == nil {
		cn.known[path] = types.NewPackage(path, path[strings.LastIndex(path, "/")+1:])
		cn.known[path].MarkComplete()
		if path != module+"/proto/llmos/v1" {
			conf := types.Config{IgnoreFuncBodies: true, FakeImportC: true, Importer: cn, Error: func(error) {}} // external declarations are missing
			cn.known[path], _ = conf.Check(path, fset, cn.files[path], nil)
		}
	}
	return cn.known[path], nil
}

// evaluate returns the value of the constant DIRECTORY.NAME. A duration is in milliseconds.
func (cn *constantEvaluator) evaluate(t *testing.T, name string) int64 {
	dot := strings.LastIndex(name, ".")
	pkg, _ := cn.Import(module + "/" + name[:dot])
	c, ok := pkg.Scope().Lookup(name[dot+1:]).(*types.Const)
	if !ok {
		t.Errorf("limits.md names %s, want an existing constant", name)
		return 0
	}
	n, exact := constant.Int64Val(constant.ToInt(c.Val()))
	if !exact {
		t.Errorf("the constant %s is %s, want an integer", name, c.Val())
	}
	if types.TypeString(c.Type(), nil) == "time.Duration" {
		return n / int64(time.Millisecond)
	}
	return n
}
