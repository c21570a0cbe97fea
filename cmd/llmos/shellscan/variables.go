package shellscan

import (
	"slices"

	"mvdan.cc/sh/v3/syntax"
)

// arguments is the name of the array that holds the positional parameters.
const arguments = "@"

type variable struct {
	values   []string // empty if unknown; an array is encoded by joinFields
	exported bool
}

type variables map[string]variable

func (vars variables) get(name string) []string {
	if values := vars[name].values; len(values) > 0 {
		return values
	}
	return []string{Unknown}
}

func (vars variables) set(name string, values []string) {
	vars[name] = variable{values: values, exported: vars[name].exported}
}

func (vars variables) export(name string) {
	vars[name] = variable{values: vars[name].values, exported: true}
}

// merge adds the values that the variables have after another branch.
func (vars variables) merge(branch variables) {
	for name, v := range branch {
		if v.exported {
			vars.export(name)
		}
		if _, exists := vars[name]; !exists {
			vars.set(name, nil)
		}
	}
	for name, v := range vars {
		if !slices.Equal(v.values, branch[name].values) {
			vars.set(name, union(branch.get(name), vars.get(name)))
		}
	}
}

func (s *scanner) assign(a *syntax.Assign) {
	name := a.Name.Value
	values := s.expandText(a.Value)
	if a.Array != nil {
		var words []*syntax.Word
		for _, element := range a.Array.Elems {
			if element.Value != nil {
				words = append(words, element.Value)
			}
		}
		values = s.expandWords(words...)
	}
	switch {
	case a.Index != nil:
		values = nil
	case a.Append:
		values = s.concat(s.vars.get(name), values)
	}
	s.vars.set(name, values)
}

// declare interprets export, local, declare and readonly.
func (s *scanner) declare(n *syntax.DeclClause) {
	exports := n.Variant.Value == "export"
	isReference := false
	for _, a := range n.Args {
		if a.Name == nil {
			flag := s.expandText(a.Value)[0]
			exports = exports || flag == "-x"
			isReference = isReference || flag == "-n"
			continue
		}
		name := a.Name.Value
		if _, isLocal := s.shadowed[name]; !isLocal && n.Variant.Value == "local" {
			s.shadowed[name] = s.vars[name]
		}
		if !a.Naked {
			s.assign(a)
		}
		if exports {
			s.vars.export(name)
		}
		if isReference {
			delete(s.vars, name)
		}
	}
}

// forgetNames makes the variables in an arithmetic command unknown, because it can assign them.
func (s *scanner) forgetNames(n syntax.Node) {
	syntax.Walk(n, func(n syntax.Node) bool {
		if word, ok := n.(*syntax.Word); ok {
			delete(s.vars, word.Lit())
		}
		return true
	})
}
