package test

import (
	"fmt"
	"go/ast"
	"go/types"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/tools/go/packages"
)

// purePackages must not use a clock, randomness, goroutines, I/O or the iteration order of a map.
var purePackages = []string{
	"agent/health",
	"agent/probe",
	"agent/reconcile",
	"agent/resourcepolicy",
	"cmd/llmos/daemon/daemonconfig",
	"fsm",
	"fsm/access",
	"fsm/admission",
	"fsm/btree",
	"fsm/rounds",
	"fsm/snapshotframes",
	"fsm/state",
	"fsm/stateversion",
	"proto/util/backoff",
	"proto/compat",
	"proto/util/humanize",
	"proto/importsource",
	"proto/arrayoutput",
	"proto/indices",
	"proto/inference",
	"proto/registryauth",
	"proto/util/lazyregexp",
	"proto/util/lru",
	"proto/ganglease",
	"proto/ganglist",
	"proto/limits",
	"proto/rankaddr",
	"proto/removal",
	"proto/runmetrics",
	"proto/shellword",
	"proto/slurm",
	"proto/stored",
	"proto/subjobs",
	"proto/taskconventions",
	"proto/util/textfile",
	"proto/util/textfile/boundedyaml",
	"server/autopilot",
	"server/controller",
	"server/cron",
	"server/schedulerinput",
	"server/usageforecast",
	"server/gateway/balance",
	"server/gateway/http1",
	"server/gateway/openai",
	"server/gateway/routes",
	"server/hang",
	"server/jobspec",
	"server/liveness",
	"server/netgroup",
	"server/replication",
	"server/scheduler",
	"server/scheduler/elastic",
	"server/scheduler/fairshare",
	"server/scheduler/packing",
	"server/scheduler/predict",
	"server/securitycheck",
	"server/serving",
	"transport/codec",
	"transport/codec/gradient",
}

// pureFiles follow the same rules, although the rest of their package does I/O.
var pureFiles = []string{
	"server/pools/blocked.go",
	"server/pools/demand.go",
	"server/pools/explain.go",
	"server/pools/release.go",
	"server/pools/view.go",
	"agent/nodestatus/identity.go",
	"cmd/llmos/setup/address.go",
	"cmd/llmos/setup/checks.go",
	"cmd/llmos/setup/plan.go",
	"cmd/llmos/setup/version.go",
	"transport/advertise/address.go",
}

// sharedTypes are the unchecked packages that all pure code may import: the generated API and the
// error type.
var sharedTypes = []string{"proto/llmos/v1", "proto/fault"}

// impureImports lists the other unchecked packages that a pure package may import.
var impureImports = map[string][]string{
	"agent/health":     {"agent/device", "agent/device/xid"}, // These imports provide only the device types and the XID table.
	"agent/nodestatus": {"transport/datadir"},                // This import provides only the type that identifies a directory.
}

// bannedImports maps each import that pure code must not have to the alternative.
var bannedImports = map[string]string{
	"os": "move the I/O to the caller", "net": "move the I/O to the caller", "net/http": "move the I/O to the caller",
	"log": "return an event", "log/slog": "return an event", "math/rand": "take the value as an argument",
	"math/rand/v2": "take the value as an argument", "crypto/rand": "take the value as an argument",
	"google.golang.org/grpc": "move the I/O to the caller", "github.com/hashicorp/raft": "move the I/O to the caller",
	"os/exec": "move the I/O to the caller", "io/ioutil": "move the I/O to the caller",
}

// bannedCalls are the functions of package time that read or wait for a clock.
var bannedCalls = map[string]bool{"Now": true, "Since": true, "Until": true, "After": true, "AfterFunc": true,
	"Sleep": true, "NewTimer": true, "NewTicker": true, "Tick": true}

// unorderedMark allows a range over a map. The rest of the comment explains why the order does not
// affect the result.
const unorderedMark = "unordered:"

func isListedAsPure(file string) bool {
	return slices.Contains(purePackages, path.Dir(file)) || slices.Contains(pureFiles, file)
}

func TestDeterministicPackagesAvoidNondeterminismAndIO(t *testing.T) {
	dirs := slices.Clone(purePackages)
	for _, file := range pureFiles {
		if _, err := os.Stat(filepath.Join("..", file)); err != nil {
			t.Errorf("Stat() of an entry in pureFiles = %v, want an existing file", err)
		}
		if !slices.Contains(dirs, path.Dir(file)) {
			dirs = append(dirs, path.Dir(file))
		}
	}
	for _, p := range loadPackages(t, packages.LoadSyntax, dirs...) {
		for _, f := range p.Syntax {
			if !isListedAsPure(path.Join(packageDir(p), filepath.Base(p.Fset.File(f.Pos()).Name()))) {
				continue
			}
			for _, violation := range findPurityViolations(p, f) {
				t.Errorf("purity rule violated: %s", violation)
			}
		}
	}
}

// TestDeterministicPackagesImportOnlyDeterministicPackages checks that pure code cannot reach I/O
// through another package of this module.
func TestDeterministicPackagesImportOnlyDeterministicPackages(t *testing.T) {
	for _, s := range repositorySources(t) {
		if s.test || !isListedAsPure(s.path) {
			continue
		}
		allowed := slices.Concat(purePackages, sharedTypes, impureImports[s.dir])
		for _, imported := range s.imports() {
			if _, ours := layers[firstPathElement(imported)]; ours && !slices.Contains(allowed, imported) {
				t.Errorf("%s is pure but imports %s, which is not in purePackages", s.path, imported)
			}
		}
	}
}

func findPurityViolations(p *packages.Package, f *ast.File) []string {
	var out []string
	report := func(n ast.Node, format string, args ...any) {
		pos := p.Fset.Position(n.Pos())
		out = append(out, fmt.Sprintf("%s/%s:%d: ", p.PkgPath, filepath.Base(pos.Filename), pos.Line)+fmt.Sprintf(format, args...))
	}
	for _, imp := range f.Imports {
		if why, banned := bannedImports[strings.Trim(imp.Path.Value, `"`)]; banned {
			report(imp, "a pure package imports %s: %s", imp.Path.Value, why)
		}
	}
	excused := map[int]bool{}
	for _, group := range f.Comments {
		for _, c := range group.List {
			if strings.Contains(c.Text, unorderedMark) {
				line := p.Fset.Position(c.Pos()).Line
				excused[line], excused[line+1], excused[p.Fset.Position(group.End()).Line+1] = true, true, true
			}
		}
	}
	ast.Inspect(f, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.GoStmt:
			report(n, "a pure package starts a goroutine")
		case *ast.SelectorExpr:
			if obj := p.TypesInfo.Uses[n.Sel]; obj != nil && obj.Pkg() != nil && obj.Pkg().Path() == "time" && bannedCalls[obj.Name()] {
				if _, isFunc := obj.(*types.Func); isFunc && obj.Parent() == obj.Pkg().Scope() {
					report(n, "a pure package calls time.%s: take the time as an argument", obj.Name())
				}
			}
		case *ast.RangeStmt:
			if _, isMap := p.TypesInfo.TypeOf(n.X).Underlying().(*types.Map); isMap && !excused[p.Fset.Position(n.Pos()).Line] {
				report(n, "a range over a map in a pure package: sort the keys, or add `// %s why the order does not matter`", unorderedMark)
			}
		}
		return true
	})
	return out
}
