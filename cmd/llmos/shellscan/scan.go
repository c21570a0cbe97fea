// Package shellscan finds the commands that a shell script can run. It executes nothing and opens no
// file. It takes every branch, so each variable has a list of possible values.
package shellscan

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strings"

	"mvdan.cc/sh/v3/syntax"
)

const (
	maxDepth      = 16        // of function calls and evaluated strings
	maxWork       = 256 << 20 // in bytes of expanded text
	statementWork = 1 << 10
	variableWork  = 64
)

var errTooComplex = errors.New("the script is too large or too complex")

// A Call is one possible form of a simple command.
type Call struct {
	Line   int
	Words  []string // not empty; can contain Unknown
	Varies bool     // the command has other forms

	scanner *scanner
}

// Getenv returns the possible values of a variable that the script exports to the command.
func (c Call) Getenv(name string) (values []string) {
	v := c.scanner.vars[name]
	if !v.exported {
		return nil
	}
	for _, value := range v.values {
		values = append(values, strings.ReplaceAll(value, quoteMark, ""))
	}
	return values
}

// ScanChild scans a script that the command passes to a new shell.
func (c Call) ScanChild(script string) {
	s := c.scanner
	s.inSubshell(func() {
		maps.DeleteFunc(s.vars, func(_ string, v variable) bool { return !v.exported })
		s.eval(c.Line, script)
	})
}

// A Visitor receives the results of Scan, possibly more than once.
type Visitor interface {
	Call(Call)
	// Document receives the text of a here-document or here-string.
	Document(line int, text string)
	// Skipped receives the reason why Scan omitted a part of the script.
	Skipped(line int, reason error)
}

type scanner struct {
	visitor   Visitor
	vars      variables
	shadowed  variables // what the current function's local variables hide
	functions map[string][]*syntax.Stmt
	uncalled  []*syntax.Stmt
	evalLine  int // the line of the string that is being evaluated, or 0
	depth     int
	work      int
}

// Scan passes the commands of a Bash script to v.
func Scan(script string, v Visitor) {
	s := &scanner{visitor: v, vars: variables{}, shadowed: variables{}, functions: map[string][]*syntax.Stmt{}}
	s.eval(0, script)
	for len(s.uncalled) > 0 {
		s.callFunction(s.uncalled[0], []string{Unknown})
	}
	if s.work > maxWork {
		v.Skipped(0, errTooComplex)
	}
}

func (s *scanner) lineOf(n syntax.Node) int { return cmp.Or(s.evalLine, int(n.Pos().Line())) }

func (s *scanner) eval(line int, script string) {
	file, skipped, err := parse(script)
	if err != nil {
		s.visitor.Skipped(line, err)
		return
	}
	for _, e := range skipped {
		s.visitor.Skipped(cmp.Or(line, int(e.Pos.Line())), errors.New(e.Text))
	}
	outer := s.evalLine
	s.evalLine = line
	s.descend(file)
	s.evalLine = outer
}

func (s *scanner) descend(n syntax.Node) {
	if s.depth == maxDepth {
		s.visitor.Skipped(s.lineOf(n), errTooComplex)
		return
	}
	s.depth++
	syntax.Walk(n, s.visit)
	s.depth--
}

func (s *scanner) run(statements ...*syntax.Stmt) {
	for _, statement := range statements {
		syntax.Walk(statement, s.visit)
	}
}

// visit handles a node, and reports whether the node's children remain to be visited.
func (s *scanner) visit(node syntax.Node) bool {
	if s.work > maxWork {
		return false
	}
	switch n := node.(type) {
	case *syntax.Stmt:
		s.work += statementWork
		return true
	case *syntax.CallExpr:
		s.call(n)
	case *syntax.DeclClause:
		s.declare(n)
	case *syntax.FuncDecl:
		s.define(n)
	case *syntax.IfClause:
		s.visitIf(n)
	case *syntax.CaseClause:
		s.visitCase(n)
	case *syntax.ForClause:
		s.visitFor(n)
	case *syntax.WhileClause:
		s.run(n.Cond...)
		s.loop(n.Do)
	case *syntax.BinaryCmd:
		s.run(n.X)
		s.runOptional(n.Y)
	case *syntax.Subshell:
		s.inSubshell(func() { s.run(n.Stmts...) })
	case *syntax.CmdSubst:
		s.inSubshell(func() { s.run(n.Stmts...) })
	case *syntax.Redirect:
		s.visitRedirect(n)
	case *syntax.ArithmCmd, *syntax.LetClause, *syntax.CStyleLoop:
		s.forgetNames(n)
		return true
	default:
		return true
	}
	return false
}

// inSubshell calls f with a copy of the variables, and returns that copy.
func (s *scanner) inSubshell(f func()) variables {
	s.work += len(s.vars) * variableWork
	outer := s.vars
	s.vars = maps.Clone(outer)
	f()
	inner := s.vars
	s.vars = outer
	return inner
}

func (s *scanner) runOptional(statements ...*syntax.Stmt) {
	taken := s.inSubshell(func() { s.run(statements...) })
	s.vars.merge(taken)
}

// loop scans a body twice, because the second iteration reads the assignments of the first.
func (s *scanner) loop(body []*syntax.Stmt) {
	s.runOptional(body...)
	s.runOptional(body...)
}

func (s *scanner) visitIf(n *syntax.IfClause) {
	if len(n.Cond) == 0 { // else
		s.run(n.Then...)
		return
	}
	s.run(n.Cond...)
	taken := s.inSubshell(func() { s.run(n.Then...) })
	if n.Else != nil {
		s.visit(n.Else)
	}
	s.vars.merge(taken)
}

func (s *scanner) visitCase(n *syntax.CaseClause) {
	s.expandText(n.Word)
	for _, item := range n.Items {
		s.runOptional(item.Stmts...)
	}
}

func (s *scanner) visitFor(n *syntax.ForClause) {
	if iteration, ok := n.Loop.(*syntax.WordIter); ok {
		var items []string
		for _, form := range s.expandWords(iteration.Items...) {
			items = union(items, splitFields(form))
		}
		s.vars.set(iteration.Name.Value, items)
	} else {
		syntax.Walk(n.Loop, s.visit)
	}
	s.loop(n.Do)
}

func (s *scanner) visitRedirect(n *syntax.Redirect) {
	for _, text := range s.expandText(cmp.Or(n.Hdoc, n.Word)) {
		if n.Hdoc != nil || n.Op == syntax.WordHdoc {
			s.visitor.Document(s.lineOf(n), text)
		}
	}
}

func (s *scanner) call(n *syntax.CallExpr) {
	if len(n.Args) == 0 {
		for _, a := range n.Assigns {
			s.assign(a)
		}
		return
	}
	forms := s.expandWords(n.Args...)
	outer := variables{}
	for _, a := range n.Assigns {
		outer[a.Name.Value] = s.vars[a.Name.Value]
		s.assign(a)
		s.vars.export(a.Name.Value)
	}
	for i, form := range forms {
		c := Call{Line: s.lineOf(n), Words: splitFields(form), Varies: len(forms) > 1, scanner: s}
		if i == 0 {
			s.dispatch(c)
			continue
		}
		other := s.inSubshell(func() { s.dispatch(c) })
		s.vars.merge(other)
	}
	maps.Copy(s.vars, outer)
}

// dispatch interprets a function or a builtin, and passes any other command to the visitor.
func (s *scanner) dispatch(c Call) {
	if len(c.Words) == 0 {
		return
	}
	name, args := c.Words[0], c.Words[1:]
	switch {
	case s.functions[name] != nil:
		for _, body := range s.functions[name] {
			s.callFunction(body, args)
		}
	case name == "eval":
		s.eval(c.Line, strings.Join(args, " "))
	case name == "trap":
		s.inSubshell(func() { s.eval(c.Line, strings.Join(args, "\n")) })
	case name == "shift" || name == "set":
		delete(s.vars, arguments)
	case slices.Contains([]string{"read", "mapfile", "readarray", "getopts", "printf", "unset"}, name):
		for _, arg := range args {
			delete(s.vars, arg)
		}
	default:
		s.visitor.Call(c)
	}
}

// define adds a body to a function. Each branch of the script can define another body.
func (s *scanner) define(n *syntax.FuncDecl) {
	if n.Name == nil || slices.Contains(s.functions[n.Name.Value], n.Body) {
		return
	}
	s.functions[n.Name.Value] = append(s.functions[n.Name.Value], n.Body)
	s.uncalled = append(s.uncalled, n.Body)
}

func (s *scanner) callFunction(body *syntax.Stmt, args []string) {
	s.uncalled = slices.DeleteFunc(s.uncalled, func(other *syntax.Stmt) bool { return other == body })
	outer := s.shadowed
	s.shadowed = variables{arguments: s.vars[arguments]}
	s.vars.set(arguments, []string{joinFields(args)})
	s.descend(body)
	maps.Copy(s.vars, s.shadowed)
	s.shadowed = outer
}
