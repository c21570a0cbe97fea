package jobspec

import (
	"fmt"
	"strings"

	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// FormatWhere formats a condition in the syntax of ParseWhere. It returns "" for nil.
func FormatWhere(e *pb.Expr) string {
	var b strings.Builder
	writeWhere(&b, e, 0)
	return b.String()
}

// Operator precedences, from lowest to highest.
const (
	precedenceOr = iota + 1
	precedenceAnd
	precedenceNot
)

func writeWhere(b *strings.Builder, e *pb.Expr, outerPrecedence int) {
	switch x := e.GetExpr().(type) {
	case *pb.Expr_Any:
		writeWhereList(b, x.Any.GetOf(), " or ", precedenceOr, outerPrecedence)
	case *pb.Expr_All:
		writeWhereList(b, x.All.GetOf(), " and ", precedenceAnd, outerPrecedence)
	case *pb.Expr_Not:
		if m := x.Not.GetMatch(); m != nil && len(m.Values) == 1 {
			b.WriteString(quoteWhereWord(m.Key) + " != " + quoteWhereWord(m.Values[0]))
		} else if m != nil && len(m.Values) > 1 {
			writeWhereMatch(b, m, " not in ")
		} else {
			b.WriteString("not ")
			writeWhere(b, x.Not, precedenceNot)
		}
	case *pb.Expr_Match:
		writeWhereMatch(b, x.Match, " in ")
	}
}

func writeWhereList(b *strings.Builder, of []*pb.Expr, separator string, precedence, outerPrecedence int) {
	if outerPrecedence > precedence {
		b.WriteByte('(')
		defer b.WriteByte(')')
	}
	for i, e := range of {
		if i > 0 {
			b.WriteString(separator)
		}
		writeWhere(b, e, precedence+1)
	}
}

func writeWhereMatch(b *strings.Builder, m *pb.ExprMatch, in string) {
	switch len(m.GetValues()) {
	case 0:
		b.WriteString("exists " + quoteWhereWord(m.GetKey()))
	case 1:
		b.WriteString(quoteWhereWord(m.Key) + " = " + quoteWhereWord(m.Values[0]))
	default:
		words := make([]string, len(m.Values))
		for i, v := range m.Values {
			words[i] = quoteWhereWord(v)
		}
		b.WriteString(quoteWhereWord(m.Key) + in + "(" + strings.Join(words, ", ") + ")")
	}
}

// quoteWhereWord quotes word if it is empty, is a keyword or contains special characters.
func quoteWhereWord(word string) string {
	plain := word != "" && !isWhereKeyword(word)
	for i := range len(word) {
		plain = plain && isWhereWordByte(word[i])
	}
	switch {
	case plain:
		return word
	case strings.Contains(word, `"`):
		return "'" + word + "'"
	}
	return `"` + word + `"`
}

// checkWhere validates the structure, keys and size of an untrusted condition.
func (vl *validator) checkWhere(field string, e *pb.Expr) {
	if problem := findWhereProblem(e, 1, &whereSize{}); problem != "" {
		vl.addErrorf(field, "%s", problem).Hint(whereHint)
	}
}

// whereSize accumulates the size of a condition.
type whereSize struct {
	parts int // all expression nodes, including and, or and not
	terms int // comparisons and values
}

func findWhereProblem(e *pb.Expr, depth int, size *whereSize) string {
	if depth > limits.ConditionDepth {
		return fmt.Sprintf("the condition is nested more than %d levels deep", limits.ConditionDepth)
	}
	if size.parts++; size.parts > limits.ConditionParts {
		return fmt.Sprintf("the condition has more than %d subexpressions", limits.ConditionParts)
	}
	var of []*pb.Expr
	switch x := e.GetExpr().(type) {
	case *pb.Expr_All:
		of = x.All.GetOf()
	case *pb.Expr_Any:
		of = x.Any.GetOf()
	case *pb.Expr_Not:
		return findWhereProblem(x.Not, depth+1, size)
	case *pb.Expr_Match:
		return findWhereMatchProblem(x.Match, size)
	}
	if len(of) == 0 {
		return "the condition has an empty subexpression"
	}
	for _, one := range of {
		if problem := findWhereProblem(one, depth+1, size); problem != "" {
			return problem
		}
	}
	return ""
}

func findWhereMatchProblem(m *pb.ExprMatch, size *whereSize) string {
	if size.terms += 1 + len(m.GetValues()); size.terms > maxWhereTerms {
		return fmt.Sprintf("the condition has more than %d comparisons and values", maxWhereTerms)
	}
	if !isValidLabelName(m.GetKey()) {
		return fmt.Sprintf("invalid label name %s", quoteInput(m.GetKey()))
	}
	for _, v := range m.Values {
		if len(v) > limits.IDBytes {
			return fmt.Sprintf("a value for label %s is %d bytes long; the limit is %d", m.Key, len(v), limits.IDBytes)
		}
	}
	return ""
}

// ValidateWhere returns an error if a node condition is malformed or too large. e may be nil.
func ValidateWhere(e *pb.Expr) error {
	vl := &validator{}
	if e != nil {
		vl.checkWhere("where", e)
	}
	return vl.errs.errOrNil()
}
