package shellscan

import (
	"slices"
	"strconv"
	"strings"

	"mvdan.cc/sh/v3/syntax"
)

// This file expands words to all their possible forms. Package expand of mvdan.cc/sh is unsuitable,
// because it needs exactly one known value for each variable.

// Unknown stands for text that is known only when the script runs.
const Unknown = "\uE000"

const (
	fieldBreak = "\uE001"
	quoteMark  = "\uE002" // keeps an empty field

	maxForms     = 64
	maxFormBytes = 64 << 10
)

func splitFields(form string) (fields []string) {
	for field := range strings.SplitSeq(form, fieldBreak) {
		if field != "" {
			fields = append(fields, strings.ReplaceAll(field, quoteMark, ""))
		}
	}
	return fields
}

func joinFields(fields []string) string {
	if len(fields) == 0 {
		return ""
	}
	return quoteMark + strings.Join(fields, fieldBreak+quoteMark)
}

// union returns the distinct forms in a and b. Unknown replaces the forms beyond the limit.
func union(a, b []string) (forms []string) {
	for _, form := range slices.Concat(a, b) {
		if slices.Contains(forms, form) {
			continue
		}
		if len(forms) == maxForms {
			return append(forms, Unknown)
		}
		forms = append(forms, form)
	}
	return forms
}

// concat returns each head followed by each tail. If there are too many pairs, it returns enough
// pairs to include every head and every tail.
func (s *scanner) concat(heads, tails []string) (forms []string) {
	count := len(heads) * len(tails)
	stride := len(heads)
	if count > maxForms {
		count = max(len(heads), len(tails))
		stride = 1
	}
	for i := range count {
		head := heads[i%len(heads)]
		tail := tails[i/stride%len(tails)]
		s.work += len(head) + len(tail)
		if len(head)+len(tail) > maxFormBytes || s.work > maxWork {
			return append(forms, Unknown)
		}
		forms = append(forms, head+tail)
	}
	return forms
}

// expandWords returns the forms of a list of words. splitFields decodes a form.
func (s *scanner) expandWords(words ...*syntax.Word) []string {
	forms := []string{""}
	for _, word := range words {
		braced := *word
		syntax.SplitBraces(&braced)
		field := s.concat([]string{fieldBreak}, s.expandParts(braced.Parts, false, true))
		forms = s.concat(forms, field)
	}
	return forms
}

// expandText returns the values of an optional word that is not split into fields.
func (s *scanner) expandText(word *syntax.Word) []string {
	if word == nil {
		return []string{""}
	}
	forms := s.expandParts(word.Parts, false, false)
	for i, form := range forms {
		forms[i] = strings.Join(splitFields(form), " ")
	}
	return union(forms, nil)
}

func (s *scanner) expandParts(parts []syntax.WordPart, isQuoted, splits bool) []string {
	forms := []string{""}
	for _, part := range parts {
		forms = s.concat(forms, s.expandPart(part, isQuoted, splits))
	}
	return forms
}

func (s *scanner) expandPart(part syntax.WordPart, isQuoted, splits bool) []string {
	switch p := part.(type) {
	case *syntax.Lit:
		return []string{expandLiteral(p.Value, isQuoted)}
	case *syntax.SglQuoted:
		if p.Dollar {
			return []string{Unknown}
		}
		return []string{quoteMark + p.Value}
	case *syntax.DblQuoted:
		if len(p.Parts) == 0 {
			return []string{quoteMark}
		}
		return s.expandParts(p.Parts, true, false)
	case *syntax.ParamExp:
		forms := s.expandParameter(p)
		if splits {
			for i, form := range forms {
				forms[i] = splitAtSpaces(form)
			}
		}
		return forms
	case *syntax.BraceExp:
	default:
		syntax.Walk(part, s.visit)
	}
	return []string{Unknown}
}

func splitAtSpaces(form string) string {
	for _, space := range []string{" ", "\t", "\n"} {
		form = strings.ReplaceAll(form, space, fieldBreak)
	}
	return strings.ReplaceAll(form, quoteMark, "")
}

// expandLiteral removes backslashes and replaces a leading tilde.
func expandLiteral(text string, isQuoted bool) string {
	if !isQuoted && strings.HasPrefix(text, "~") {
		text = Unknown + text[1:]
	}
	var b strings.Builder
	for i := 0; i < len(text); i++ {
		if text[i] == '\\' && i+1 < len(text) && (!isQuoted || strings.IndexByte("$`\"\\", text[i+1]) >= 0) {
			i++
		}
		b.WriteByte(text[i])
	}
	return b.String()
}

func (s *scanner) expandParameter(p *syntax.ParamExp) (forms []string) {
	if p.Param == nil || p.Excl || p.Length || p.Slice != nil || p.Repl != nil {
		return []string{Unknown}
	}
	name := p.Param.Value
	index := "0"
	if p.Index != nil {
		index = Unknown
	}
	if word, ok := p.Index.(*syntax.Word); ok {
		index = word.Lit()
	}
	if position, err := strconv.Atoi(name); err == nil {
		index = strconv.Itoa(position - 1)
		name = arguments
	} else if name == "@" || name == "*" {
		index = name
		name = arguments
	}
	for _, value := range s.vars.get(name) {
		forms = append(forms, selectElements(value, index))
	}
	if p.Exp != nil {
		return s.applyOperator(name, forms, p.Exp)
	}
	return union(forms, nil)
}

func selectElements(value, index string) string {
	elements := splitFields(value)
	i, err := strconv.Atoi(index)
	switch {
	case index == "@":
		return joinFields(elements)
	case index == "*":
		return quoteMark + strings.Join(elements, " ")
	case err != nil || i < 0:
		return Unknown
	case i < len(elements):
		return quoteMark + elements[i]
	case strings.Contains(value, Unknown):
		return Unknown
	}
	return quoteMark
}

// applyOperator interprets ${NAME:-WORD} and the related forms. It treats empty variables as unset.
func (s *scanner) applyOperator(name string, forms []string, e *syntax.Expansion) []string {
	var nonEmpty []string
	canBeEmpty := false
	for _, form := range forms {
		canBeEmpty = canBeEmpty || strings.Trim(form, quoteMark+Unknown) == ""
		if strings.Trim(form, quoteMark) != "" {
			nonEmpty = append(nonEmpty, form)
		}
	}
	operand := []string{quoteMark}
	if e.Word != nil {
		operand = s.expandParts(e.Word.Parts, false, false)
	}
	switch e.Op {
	case syntax.ErrorUnset, syntax.ErrorUnsetOrNull:
	case syntax.DefaultUnset, syntax.DefaultUnsetOrNull:
		if canBeEmpty {
			return union(operand, nonEmpty)
		}
	case syntax.AssignUnset, syntax.AssignUnsetOrNull:
		if canBeEmpty {
			forms = union(operand, nonEmpty)
			s.vars.set(name, slices.Clone(forms))
		}
	case syntax.AlternateUnset, syntax.AlternateUnsetOrNull:
		if len(nonEmpty) == 0 {
			return forms
		}
		if canBeEmpty {
			return union(operand, []string{quoteMark})
		}
		return operand
	default:
		return []string{Unknown}
	}
	return forms
}
