package test

import (
	"go/ast"
	"go/types"
	"slices"
	"strings"
	"testing"

	"golang.org/x/tools/go/packages"
)

// ticketlessJobWriters lists the functions that may build a job record or set its spec without a
// ticket, each with the reason.
var ticketlessJobWriters = map[string]string{
	"bindUpstreamInputs":      "sets only input versions",
	"withRerunInputs":         "sets only input versions",
	"takeInputsFromServices":  "sets only input versions",
	"passInputsToServices":    "sets only input versions",
	"passPriorityToInnerJobs": "copies the owner's admitted priority",
	"changeArrayTasks":        "copies the array's admitted change",
	"rollBackService":         "restores a spec that was admitted",
	"RecordDeletion":          "names a deleted job for the archive, and stores no job",
	"CopyJob":                 "copies a stored job",
	"decodeRecord":            "reads a stored job from a snapshot",
}

func TestJobsAreStoredOnlyThroughAdmission(t *testing.T) {
	var dirs []string
	for _, s := range repositorySources(t) {
		if isWithinDir(s.dir, "fsm") && s.dir != "fsm/admission" && !slices.Contains(dirs, s.dir) {
			dirs = append(dirs, s.dir)
		}
	}
	found := map[string]bool{}
	for _, p := range loadPackages(t, packages.LoadSyntax, dirs...) {
		for _, file := range p.Syntax {
			for _, decl := range file.Decls {
				name := ""
				if f, ok := decl.(*ast.FuncDecl); ok {
					name = f.Name.Name
				}
				for node := range ast.Preorder(decl) {
					if !definesJob(p.TypesInfo, node) {
						continue
					}
					found[name] = true
					if ticketlessJobWriters[name] == "" {
						t.Errorf("%s: %s creates a job or sets its ID, spec or owner; use a ticket from admission.Admit", p.Fset.Position(node.Pos()), name)
					}
				}
			}
		}
	}
	for name := range ticketlessJobWriters {
		if !found[name] {
			t.Errorf("%s no longer writes a job; remove it from ticketlessJobWriters", name)
		}
	}
}

// definesJob reports whether node is a Job literal, or assigns to or through a field that admission
// decides. A record that is created in another way has no ID.
func definesJob(info *types.Info, node ast.Node) bool {
	isJob := func(e ast.Expr) bool {
		return info.TypeOf(e) != nil && strings.TrimPrefix(info.TypeOf(e).String(), "*") == module+"/proto/llmos/v1.Job"
	}
	switch n := node.(type) {
	case *ast.CompositeLit:
		return isJob(n)
	case *ast.AssignStmt:
		for _, target := range n.Lhs {
			for target != nil {
				switch e := target.(type) {
				case *ast.IndexExpr:
					target = e.X
				case *ast.SelectorExpr:
					if isJob(e.X) && slices.Contains([]string{"Id", "Spec", "User", "Limit"}, e.Sel.Name) {
						return true
					}
					target = e.X
				default:
					target = nil
				}
			}
		}
	}
	return false
}
