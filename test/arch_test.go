// Package test holds the rules of the house as tests: which room may import which, what
// pure packages may not do, and how long files and functions may be. The folders below it
// hold the tests that span rooms: cluster, chaos, bench, demo and e2e.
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
)

const (
	fileLinesMax = 500
	funcLinesMax = 70
	module       = "llmos"
)

// source is one Go file of the repository, parsed.
type source struct {
	path  string // relative to the root, with slashes
	dir   string
	lines int
	text  []string
	file  *ast.File
	test  bool
}

// generated reports whether the file is written by a program.
func (s source) generated() bool { return strings.HasSuffix(s.path, ".pb.go") }

var fset = token.NewFileSet()

// sources gives every Go file of the repository, read once.
func sources(t *testing.T) []source {
	t.Helper()
	out, err := readSources()
	if err != nil {
		t.Fatal(err)
	}
	if len(out) < 20 {
		t.Fatalf("found only %d Go files; the walk is broken", len(out))
	}
	return out
}

var readSources = sync.OnceValues(func() (out []source, err error) {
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
		text := strings.Split(string(src), "\n")
		out = append(out, source{path: rel, dir: filepath.ToSlash(filepath.Dir(rel)), lines: len(text) - 1, text: text,
			file: f, test: strings.HasSuffix(rel, "_test.go")})
		return nil
	})
	return out, err
})

func TestTopLevelFolders(t *testing.T) {
	allowed := map[string]bool{"cmd": true, "server": true, "agent": true, "fsm": true, "transport": true,
		"proto": true, "deploy": true, "test": true, "bin": true}
	entries, err := os.ReadDir("..")
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		if e.IsDir() && !strings.HasPrefix(e.Name(), ".") && !allowed[e.Name()] {
			t.Errorf("%s: no such room; the top-level folders are fixed", e.Name())
		}
	}
}

// TestLengths keeps the tail short: what parts loved code from unloved is the longest file.
func TestLengths(t *testing.T) {
	for _, s := range sources(t) {
		if s.generated() {
			continue
		}
		if s.lines > fileLinesMax {
			t.Errorf("%s has %d lines, at most %d: divide it by concept", s.path, s.lines, fileLinesMax)
		}
		if s.test {
			continue
		}
		for _, decl := range s.file.Decls {
			fn, ok := decl.(*ast.FuncDecl)
			if !ok {
				continue
			}
			lines := fset.Position(fn.End()).Line - fset.Position(fn.Pos()).Line + 1
			if lines > funcLinesMax {
				t.Errorf("%s: func %s has %d lines, at most %d", s.path, fn.Name.Name, lines, funcLinesMax)
			}
		}
	}
}

// roomLinesMax is how many lines a package may have without its tests: more cannot be held in mind.
const roomLinesMax = 4000

// longRooms are the packages that were longer when the rule was made, with their lines then. They may only
// shrink: lower the number with them, and strike them out at roomLinesMax.
var longRooms = map[string]int{
	"agent/exec":        5710,
	"cmd/llmos":         10460,
	"fsm":               5856,
	"fsm/state":         4482,
	"server":            4696,
	"server/api":        4182,
	"server/controller": 4666,
	"server/jobspec":    4756,
	"server/scheduler":  8680,
}

// TestRoomLengths has a package divided before it becomes a knot.
func TestRoomLengths(t *testing.T) {
	lines := map[string]int{}
	for _, s := range sources(t) {
		if !s.test && !s.generated() {
			lines[s.dir] += s.lines
		}
	}
	for dir, n := range lines {
		if most := max(roomLinesMax, longRooms[dir]); n > most {
			t.Errorf("%s has %d lines without its tests, at most %d: move what can stand alone to a package of its own", dir, n, most)
		}
	}
}

func TestPackageDocs(t *testing.T) {
	docs := map[string]bool{}
	for _, s := range sources(t) {
		if s.generated() || (s.test && s.dir != "test") {
			continue
		}
		docs[s.dir] = docs[s.dir] || s.file.Doc != nil
	}
	for dir, documented := range docs {
		if !documented {
			t.Errorf("%s: the package has no doc comment (purpose, what it does not do, who calls it)", dir)
		}
		for _, vague := range []string{"util", "utils", "helper", "helpers", "common", "misc"} {
			if filepath.Base(dir) == vague {
				t.Errorf("%s: name a package by what it gives", dir)
			}
		}
	}
}

func TestExportedDocs(t *testing.T) {
	for _, s := range sources(t) {
		if s.test || s.generated() || s.file.Name.Name == "main" {
			continue
		}
		for _, decl := range s.file.Decls {
			switch d := decl.(type) {
			case *ast.FuncDecl:
				if d.Name.IsExported() && d.Doc == nil && !methodOfUnexported(d) && !wellKnown[d.Name.Name] {
					t.Errorf("%s: func %s has no doc comment", s.path, d.Name.Name)
				}
			case *ast.GenDecl:
				undocumentedSpecs(t, s, d)
			}
		}
	}
}

// wellKnown are methods whose contract is a standard interface's.
var wellKnown = map[string]bool{"String": true, "Error": true, "Unwrap": true, "Len": true, "Less": true, "Swap": true,
	"Close": true, "Read": true, "Write": true, "Addr": true, "MarshalJSON": true, "UnmarshalJSON": true}

func methodOfUnexported(d *ast.FuncDecl) bool {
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

func undocumentedSpecs(t *testing.T, s source, d *ast.GenDecl) {
	for _, spec := range d.Specs {
		switch sp := spec.(type) {
		case *ast.TypeSpec:
			if sp.Name.IsExported() && d.Doc == nil && sp.Doc == nil && sp.Comment == nil {
				t.Errorf("%s: type %s has no doc comment", s.path, sp.Name.Name)
			}
		case *ast.ValueSpec:
			for _, name := range sp.Names {
				if name.IsExported() && d.Doc == nil && sp.Doc == nil && sp.Comment == nil {
					t.Errorf("%s: %s has no doc comment", s.path, name.Name)
				}
			}
		}
	}
}

// layers says for each room which rooms of ours its packages may import; the longest
// matching prefix of the importer counts. Tests of a room may use more.
var layers = map[string][]string{
	"proto":                       {},
	"proto/llmos":                 {},
	"proto/gen":                   {},
	"proto/fault":                 {"proto/llmos"},
	"proto/indices":               {"proto/bound", "proto/llmos"},
	"proto/since":                 {"proto/llmos"},
	"proto/generation":            {"proto/llmos"},
	"proto/client":                {"proto/indices", "proto/llmos", "proto/fault", "proto/protocol"},
	"proto/protocol":              {},
	"proto/progress":              {"proto/bound"},
	"proto/lease":                 {},
	"proto/lease/wire":            {"proto/lease", "proto/llmos"},
	"proto/pattern":               {},
	"proto/textfile":              {"proto/fault", "proto/llmos", "proto/pattern", "proto/textfile"},
	"proto/launcher":              {"proto/pattern"},
	"proto/variable":              {"proto/pattern"},
	"fsm/frames":                  {"proto/llmos"},
	"fsm/sums":                    {},
	"fsm/tree":                    {},
	"fsm/access":                  {"proto/llmos", "fsm/state"},
	"fsm/secret":                  {"proto/bound", "proto/llmos", "fsm/access", "fsm/state"},
	"fsm/cluster":                 {"proto/llmos", "fsm/state"},
	"fsm/state":                   {"proto/bound", "proto/generation", "proto/indices", "proto/llmos", "fsm/sums", "fsm/tree"},
	"fsm/state/specs":             {"proto/llmos"},
	"fsm/state/packed":            {"fsm/tree", "fsm/state/digest"},
	"fsm/state/recent":            {},
	"fsm/state/watch":             {"fsm/tree"},
	"fsm/state/retention":         {"proto/llmos", "fsm/state"},
	"fsm/state/naming":            {"proto/llmos", "fsm/state"},
	"fsm/state/holding":           {"proto/llmos", "fsm/state"},
	"fsm/state/parked":            {"proto/llmos"},
	"fsm/granting":                {"proto/gpupart", "proto/llmos", "fsm/state"},
	"fsm/change":                  {"proto/bound", "proto/llmos", "fsm/state"},
	"fsm":                         {"proto/bound", "proto/generation", "proto/gpupart", "proto/indices", "proto/llmos", "proto/ranks", "fsm/access", "fsm/change", "fsm/cluster", "fsm/granting", "fsm/secret", "fsm/state", "fsm/sums"},
	"transport":                   {"proto"},
	"transport/datadir":           {"proto", "transport"},
	"transport/profile":           {"proto", "transport"},
	"transport/gossip":            {"proto", "transport"},
	"transport/collective":        {"proto", "transport/codec/gradient", "transport/collective"},
	"transport/codec":             {},
	"transport/chunk":             {"transport/codec"},
	"transport/swarm":             {"proto", "transport"},
	"transport/handover":          {"proto", "transport/chunk", "transport/codec"},
	"transport/mirror":            {"proto", "transport/chunk"},
	"server/scheduler":            {"proto/gpupart"},
	"server/calendar":             {"proto"},
	"server/demand":               {"proto/fault", "proto/llmos", "proto/imagefile", "proto/ranks", "fsm/access", "fsm/state", "server/scheduler"},
	"server/forecast":             {},
	"server/liveness":             {"proto/lease", "proto/llmos", "proto/ranks", "fsm/state"},
	"server/tracker":              {},
	"server/serving":              {"proto/llmos", "server/forecast"},
	"server/controller/backlog":   {"proto/llmos", "fsm/state", "server/scheduler"},
	"server/controller/turns":     {"server/scheduler"},
	"server/controller/pace":      {"proto/llmos"},
	"server/telemetry":            {"proto/bound", "proto/llmos", "fsm/state", "server/hang"},
	"server/hang":                 {"proto/llmos", "proto/progress", "fsm/state"},
	"agent/doing":                 {"proto/llmos", "agent/exec/proc"},
	"server/metrics":              {"proto/llmos", "fsm/state", "server/gateway/tally"},
	"server/plot":                 {"proto/fault", "proto/llmos"},
	"server/trace":                {"proto/fault", "proto/llmos", "proto/pattern", "proto/textfile"},
	"server/simulate":             {"proto", "fsm", "server/controller", "server/demand", "server/plot", "server/scheduler", "server/trace"},
	"server/jobspec":              {"proto", "server/calendar"},
	"server/jobspec/policy":       {"proto", "server/jobspec"},
	"server/ca":                   {"proto", "transport"},
	"server/gateway":              {"proto", "fsm/state", "server/gateway"},
	"server/gateway/tally":        {},
	"server/gateway/filed":        {"server/gateway/openai"},
	"server/gateway/depot":        {"proto", "server/gateway", "transport"},
	"server/sessions":             {"proto"},
	"server/together":             {},
	"server/clock":                {"proto/llmos"},
	"server/shutnodes":            {"proto/llmos"},
	"server/lowwater":             {"proto/fault", "proto/llmos"},
	"server/upgrade":              {"proto/llmos"},
	"server/controller":           {"proto/indices", "proto/llmos", "proto/protocol", "proto/ranks", "fsm/state", "server/calendar", "server/demand", "server/scheduler", "server/forecast", "server/hang", "server/liveness", "server/serving", "server/tracker", "proto/generation"},
	"server/archive/travel":       {"server/archive"},
	"server/api/past":             {"proto", "fsm/state", "server/api/standing", "server/archive"},
	"server/archive":              {"proto", "fsm/frames", "fsm/state", "transport"},
	"server/accessfile":           {"proto", "fsm/access"},
	"server/api/behalf":           {"proto", "fsm/state", "server/api/permit", "server/jobspec", "transport"},
	"server/api/amend":            {"proto", "fsm", "server/api/origin", "server/api/past", "server/api/permit", "server/demand"},
	"server/api/admission":        {"proto", "fsm/access", "fsm/state", "server/api/origin", "server/api/permit", "server/provider"},
	"server/api/login":            {"proto", "fsm/access", "fsm/state", "server/api/origin", "server/provider", "transport"},
	"server/provider":             {"proto"},
	"server/api/newcomer":         {"proto", "server/api/login", "transport"},
	"server/api/intake":           {"proto", "fsm/access", "fsm/state", "server/api/advice", "server/api/permit", "server/api/terms", "server/demand", "server/jobspec"},
	"server/api/latest":           {"proto", "fsm/state"},
	"server/api/changes":          {"proto", "fsm/state", "server/api/permit"},
	"server/api/devices":          {"proto", "fsm/state"},
	"server/api/loggap":           {"proto"},
	"server/api/series":           {"proto"},
	"server/api/report":           {"proto", "fsm/state", "server/goodput"},
	"server/goodput":              {},
	"server/api/throttle":         {"proto", "server/api/origin", "transport"},
	"server/api/inside":           {"proto", "fsm/access", "fsm/state", "server/api/permit"},
	"server/api/permit":           {"proto", "fsm/access", "fsm/state", "transport"},
	"server/api":                  {"proto", "fsm/access", "fsm/secret", "fsm/state", "server/archive", "server/gateway/accesskey", "server/gateway/routes", "server/demand", "server/jobspec", "server/scheduler", "transport"},
	"server":                      {"proto", "fsm", "server", "transport"},
	"agent/parking":               {"proto", "agent/exec"},
	"agent/ration":                {},
	"agent/outbox":                {"proto", "agent/content"},
	"agent/reconcile":             {"proto/llmos"},
	"agent/warm":                  {"proto"},
	"agent/seek":                  {"proto"},
	"agent/folder":                {},
	"agent/fullness":              {},
	"agent/identity":              {"proto", "transport/place"},
	"agent/fraction":              {},
	"agent/probe":                 {"proto/llmos"},
	"agent/probe/ask":             {"agent/probe", "agent/exec"},
	"agent/device":                {"proto", "agent/device/driver", "agent/fullness"},
	"agent/device/driver":         {},
	"agent/device/sysfs":          {"proto/llmos", "agent/device"},
	"agent/health":                {"proto/llmos", "agent/device"},
	"agent/exec/account":          {},
	"agent/exec":                  {"proto", "agent/exec/account", "agent/exec/blame", "agent/exec/caches", "agent/exec/engine", "agent/exec/fence", "agent/exec/lookup", "agent/exec/proc", "agent/exec/spawn", "agent/exec/stop", "transport/oomscore", "agent/exec/handed"},
	"agent/exec/blame":            {},
	"agent/exec/cgroup":           {"agent/exec/bpf", "agent/exec/devices", "agent/exec/proc"},
	"agent/exec/devices":          {"agent/exec/bpf"},
	"agent/exec/images":           {"agent/exec/blame", "agent/exec/engine", "agent/exec/logins", "agent/exec/plain"},
	"agent/exec/equip":            {"agent/exec/cgroup", "agent/exec/devices", "agent/exec/engine"},
	"agent/exec/sharing":          {"agent/exec/blame", "agent/exec/engine"},
	"agent/exec/engine":           {"agent/exec/blame"},
	"agent/exec/fence":            {},
	"agent/exec/handed":           {},
	"agent/exec/leased":           {"proto/lease", "agent/exec/stop"},
	"agent/leases":                {"proto", "agent/exec"},
	"agent/exec/logwatch":         {},
	"agent/exec/plain":            {"agent/exec/blame"},
	"agent/exec/proc":             {},
	"agent/exec/spawn":            {},
	"agent/exec/secrets":          {},
	"agent/exec/stop":             {"agent/exec/proc", "agent/folder"},
	"agent/exec/terminal":         {},
	"agent/shimfile":              {"transport"},
	"agent/confidant":             {"proto", "agent/exec"},
	"agent/content":               {"proto", "agent/checkpoint", "agent/download", "agent/exec", "agent/folder", "agent/shard", "agent/taskenv", "transport"},
	"agent/interactive":           {"proto", "agent/exec", "agent/taskenv", "transport"},
	"agent/interactive/terminals": {"proto"},
	"agent/effort":                {"agent/exec"},
	"agent/hostcheck":             {"proto/pattern", "agent/exec/account"},
	"agent/journal":               {"proto", "transport"},
	"agent/links":                 {"proto", "transport"},
	"agent/logkeep":               {"proto", "agent/exec", "agent/fullness", "agent/taskenv", "transport"},
	"agent/nodestatus":            {"proto", "agent/device", "agent/exec", "agent/fullness", "agent/health", "agent/links", "agent/ration", "agent/selftest", "transport"},
	"agent/selftest":              {"proto", "agent/exec", "transport"},
	"agent/selftest/work":         {"agent/selftest/cuda"},
	"agent/selftest/cuda":         {},
	"agent/taskenv":               {"proto", "agent/exec", "agent/mpi", "agent/reconcile"},
	"agent":                       {"proto", "agent", "transport"},
	"deploy/systemd":              {},
	"cmd/llmos/fromtask":          {"proto", "cmd/llmos/people", "transport"},
	"cmd/llmos/login":             {"proto", "cmd/llmos/clientdir", "server/accessfile", "server/provider", "transport"},
	"cmd/llmos/people":            {"proto", "cmd/llmos/certificate", "cmd/llmos/clientdir", "server/accessfile", "server/jobspec", "transport"},
	"cmd/llmos/sending":           {"proto"},
	"cmd/llmos/secretverb":        {"proto", "cmd/llmos/people", "server/secrets"},
	"cmd/llmos/signalverb":        {"proto", "cmd/llmos/people"},
	"cmd/llmos/reportverb":        {"proto", "cmd/llmos/columns", "cmd/llmos/people"},
	"cmd/llmos/testverb":          {"proto", "cmd/llmos/columns", "cmd/llmos/people"},
	"cmd/llmos/tunnel":            {"proto"},
	"cmd/llmos/sshway":            {"proto", "cmd/llmos/tunnel"},
	"cmd/llmos/doors":             {"proto"},
	"cmd/llmos/console":           {"proto", "cmd/llmos/doors", "server/web/console", "transport"},
	"cmd/llmos/inway":             {"proto"},
	"cmd/llmos/notebook":          {"proto"},
	"cmd/llmos/columns":           {},
	"cmd/llmos/logtime":           {"proto", "server/jobspec", "server/logview"},
	"cmd/llmos/complete":          {"proto"},
	"cmd/llmos/update":            {"proto", "cmd/llmos/people", "server/jobspec"},
	"cmd/llmos/unit":              {"proto", "cmd/llmos/settings", "cmd/llmos/systemd", "deploy/systemd"},
	"deploy/jobs":                 {"deploy/jobs", "transport/collective", "transport/codec/gradient"},
	"cmd":                         {"proto", "server", "agent", "transport"},
	"test":                        {"proto", "server", "agent", "transport", "fsm", "cmd", "test", "deploy"},
	"proto/ranks":                 {"proto/llmos"},
	"transport/address":           {},
	"transport/place":             {},
	"transport/whereabouts":       {"proto", "transport"},
	"server/steward":              {},
	"server/heir":                 {"proto/llmos"},
	"cmd/llmos/profileverb":       {"proto", "cmd/llmos/rescue"},
	"cmd/llmos/auditlog":          {"proto", "cmd/llmos/rescue", "server/audit", "server/jobspec"},
	"server/audit":                {"proto/llmos"},
	"server/audit/calls":          {"proto", "fsm/state", "server/api/origin", "server/audit", "transport"},
	"server/audit/merge":          {"proto", "server/audit"},
	"server/api/origin":           {"proto/llmos", "fsm/state", "transport"},
	"server/invariants":           {"fsm/state"},
	"server/direct":               {"proto"},
	"server/logview":              {"proto"},
	"server/whereto":              {"proto", "fsm/state", "server/clock", "transport/profile"},
	"server/web":                  {"proto", "fsm/access", "fsm/state", "server/api/latest", "server/direct", "server/jobspec", "server/logview", "transport"},
	"server/web/openapi":          {"proto/llmos"},
	"cmd/llmos/settings":          {"proto", "server/jobspec/suggest", "transport", "cmd/llmos/settings"},
	"server/scheduler/refusal":    {"server/scheduler/fair", "server/scheduler/words"},
	"server/web/partial":          {"proto", "server/jobspec/suggest"},
}

func below(path, room string) bool { return path == room || strings.HasPrefix(path, room+"/") }

func longestRoom(dir string) (string, bool) {
	best, found := "", false
	for room := range layers {
		if below(dir, room) && len(room) > len(best) {
			best, found = room, true
		}
	}
	return best, found
}

func TestLayers(t *testing.T) {
	for _, s := range sources(t) {
		if s.test {
			continue
		}
		room, ok := longestRoom(s.dir)
		if !ok {
			t.Errorf("%s: no layer is written for this room", s.path)
			continue
		}
		for _, imp := range s.file.Imports {
			path := strings.Trim(imp.Path.Value, `"`)
			if !strings.HasPrefix(path, module+"/") {
				continue
			}
			path = strings.TrimPrefix(path, module+"/")
			if !mayImport(s.dir, room, path) {
				t.Errorf("%s: %s may not import %s (allowed: %v)", s.path, room, path, layers[room])
			}
		}
	}
}

func mayImport(dir, room, path string) bool {
	if below(path, dir) || path == dir {
		return true
	}
	for _, allowed := range layers[room] {
		if below(path, allowed) {
			return true
		}
	}
	return false
}
