package jobspec

import (
	"fmt"
	"strings"
	"unicode/utf8"

	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// Limits for a where condition.
const (
	maxWhereBytes = 4096 // length of the text
	maxWhereTerms = 256  // total number of comparisons and values
)

const whereHint = "example of a valid condition: gpu_model in (A100-40GB, H100-80GB) and not rack = r7"

// whereSyntaxError is a syntax error at a position in a where condition.
type whereSyntaxError struct {
	offset int // in bytes
	text   string
	hint   string
}

// ParseWhere parses a condition that selects nodes. The grammar is:
//
//	or    = and { "or" and }
//	and   = unary { "and" unary }
//	unary = "not" unary | "(" or ")" | "exists" KEY | KEY "=" VALUE | KEY "!=" VALUE
//	      | KEY ["not"] "in" "(" VALUE { "," VALUE } ")"
//
// A key is a node label or one of node, gpu_model, cpu_model and os. An unquoted word may contain
// letters, digits and the characters . _ - / : +. If a node lacks the label, "=" is false and "!="
// is true. A returned error is a *fault.Error that includes the 1-based column.
func ParseWhere(text string) (*pb.Expr, error) {
	e, problem := parseWhere(text)
	if problem != nil {
		return nil, invalidf("column %d: %s", utf8.RuneCountInString(text[:problem.offset])+1, problem.text).Hint("%s", problem.hint)
	}
	return e, nil
}

func parseWhere(text string) (*pb.Expr, *whereSyntaxError) {
	if len(text) > maxWhereBytes {
		return nil, &whereSyntaxError{0, fmt.Sprintf("the condition is %d bytes long; the limit is %d", len(text), maxWhereBytes), "add a label to the nodes, and select that label instead"}
	}
	p := &whereParser{text: text}
	p.nextToken()
	e := p.parseOr(0)
	if p.err == nil && p.kind != tokenEOF {
		p.fail("expected the end of the condition, found %s", p.describeToken())
		if p.kind == tokenWord || p.kind == tokenString {
			p.err.hint = "join conditions with \"and\" or \"or\", and put quotes around a value that contains spaces"
		}
	}
	return e, p.err
}

// whereTokenKind is the kind of a token in a where condition.
type whereTokenKind int

const (
	tokenEOF whereTokenKind = iota
	tokenWord
	tokenString // quoted, and therefore never a keyword
	tokenOperator
)

// whereParser is a recursive descent parser for where conditions. It stops at the first error.
type whereParser struct {
	text  string
	pos   int // offset after the current token
	kind  whereTokenKind
	start int    // offset of the current token
	token string // text of the current token, without quotes
	terms int
	err   *whereSyntaxError
}

func (p *whereParser) fail(format string, args ...any) *pb.Expr {
	if p.err == nil {
		p.err = &whereSyntaxError{offset: p.start, text: fmt.Sprintf(format, args...), hint: whereHint}
	}
	return nil
}

func (p *whereParser) describeToken() string {
	if p.kind == tokenEOF {
		return "the end of the condition"
	}
	return quoteInput(p.text[p.start:p.pos])
}

func isWhereWordByte(c byte) bool {
	return c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9' || strings.IndexByte("._-/:+", c) >= 0
}

// nextToken advances to the next token.
func (p *whereParser) nextToken() {
	for p.pos < len(p.text) && strings.IndexByte(" \t\r\n", p.text[p.pos]) >= 0 {
		p.pos++
	}
	p.start = p.pos
	if p.pos == len(p.text) {
		p.kind, p.token = tokenEOF, ""
		return
	}
	switch c := p.text[p.pos]; {
	case c == '"' || c == '\'':
		end := strings.IndexByte(p.text[p.pos+1:], c)
		if end < 0 {
			p.pos = len(p.text)
			p.kind = tokenEOF
			p.fail("missing closing quote")
			return
		}
		p.kind, p.token = tokenString, p.text[p.pos+1:p.pos+1+end]
		p.pos += end + 2
	case isWhereWordByte(c):
		for p.pos < len(p.text) && isWhereWordByte(p.text[p.pos]) {
			p.pos++
		}
		p.kind, p.token = tokenWord, p.text[p.start:p.pos]
	case strings.HasPrefix(p.text[p.pos:], "!="), strings.HasPrefix(p.text[p.pos:], "=="):
		p.pos += 2
		p.kind, p.token = tokenOperator, p.text[p.start:p.pos]
	default:
		_, size := utf8.DecodeRuneInString(p.text[p.pos:])
		p.pos += size
		p.kind, p.token = tokenOperator, p.text[p.start:p.pos]
	}
}

func (p *whereParser) atToken(kind whereTokenKind, word string) bool {
	return p.kind == kind && p.token == word
}

// parseOr parses one or more conditions joined by "or".
func (p *whereParser) parseOr(depth int) *pb.Expr {
	if depth > limits.ConditionDepth {
		return p.fail("the condition is nested more than %d levels deep", limits.ConditionDepth)
	}
	of := []*pb.Expr{p.parseAnd(depth)}
	for p.err == nil && p.atToken(tokenWord, "or") {
		p.nextToken()
		of = append(of, p.parseAnd(depth))
	}
	if len(of) == 1 {
		return of[0]
	}
	return &pb.Expr{Expr: &pb.Expr_Any{Any: &pb.ExprList{Of: of}}}
}

func (p *whereParser) parseAnd(depth int) *pb.Expr {
	of := []*pb.Expr{p.parseUnary(depth)}
	for p.err == nil && p.atToken(tokenWord, "and") {
		p.nextToken()
		of = append(of, p.parseUnary(depth))
	}
	if len(of) == 1 {
		return of[0]
	}
	return &pb.Expr{Expr: &pb.Expr_All{All: &pb.ExprList{Of: of}}}
}

func (p *whereParser) parseUnary(depth int) *pb.Expr {
	switch {
	case p.err != nil:
		return nil
	case depth > limits.ConditionDepth:
		return p.fail("the condition is nested more than %d levels deep", limits.ConditionDepth)
	case p.atToken(tokenWord, "not"):
		p.nextToken()
		return negateExpr(p.parseUnary(depth + 1))
	case p.atToken(tokenOperator, "("):
		p.nextToken()
		e := p.parseOr(depth + 1)
		p.expect(")")
		return e
	case p.atToken(tokenWord, "exists"):
		p.nextToken()
		return p.newMatchExpr(p.parseKey(), nil)
	}
	return p.parseComparison()
}

func (p *whereParser) parseComparison() *pb.Expr {
	key := p.parseKey()
	switch {
	case p.err != nil:
		return nil
	case p.atToken(tokenOperator, "="):
		p.nextToken()
		return p.newMatchExpr(key, []string{p.parseValue()})
	case p.atToken(tokenOperator, "!="):
		p.nextToken()
		return negateExpr(p.newMatchExpr(key, []string{p.parseValue()}))
	case p.atToken(tokenWord, "in"):
		p.nextToken()
		return p.newMatchExpr(key, p.parseValueList())
	case p.atToken(tokenWord, "not"):
		p.nextToken()
		if !p.atToken(tokenWord, "in") {
			return p.fail("expected \"in\" after \"not\", found %s", p.describeToken())
		}
		p.nextToken()
		return negateExpr(p.newMatchExpr(key, p.parseValueList()))
	}
	p.fail("expected =, !=, \"in\" or \"not in\", found %s", p.describeToken())
	if p.atToken(tokenOperator, "==") {
		p.err.hint = "use = instead of =="
	} else if p.kind == tokenEOF {
		p.err.hint = fmt.Sprintf("to require only that the label is set, use: exists %s", key)
	}
	return nil
}

func negateExpr(e *pb.Expr) *pb.Expr {
	if e == nil {
		return nil
	}
	return &pb.Expr{Expr: &pb.Expr_Not{Not: e}}
}

func (p *whereParser) newMatchExpr(key string, values []string) *pb.Expr {
	if p.terms += 1 + len(values); p.terms > maxWhereTerms {
		return p.fail("the condition has more than %d comparisons and values", maxWhereTerms)
	}
	if p.err != nil {
		return nil
	}
	return &pb.Expr{Expr: &pb.Expr_Match{Match: &pb.ExprMatch{Key: key, Values: values}}}
}

func isWhereKeyword(word string) bool {
	switch word {
	case "and", "or", "not", "in", "exists":
		return true
	}
	return false
}

func (p *whereParser) parseKey() string {
	switch {
	case p.kind != tokenWord && p.kind != tokenString, p.kind == tokenWord && isWhereKeyword(p.token):
		p.fail("expected a label name, found %s", p.describeToken())
		return ""
	case !isValidLabelName(p.token):
		p.fail("invalid label name %s", quoteInput(p.token))
		return ""
	}
	key := p.token
	p.nextToken()
	return key
}

func (p *whereParser) parseValue() string {
	switch {
	case p.kind != tokenWord && p.kind != tokenString:
		p.fail("expected a value, found %s", p.describeToken())
		return ""
	case p.kind == tokenWord && isWhereKeyword(p.token):
		p.fail("expected a value, found the keyword %s", p.token)
		if p.err != nil {
			p.err.hint = fmt.Sprintf("to use the keyword as a value, put it in quotes: %q", p.token)
		}
		return ""
	case len(p.token) > limits.IDBytes:
		p.fail("the value is %d bytes long; the limit is %d", len(p.token), limits.IDBytes)
		return ""
	}
	value := p.token
	p.nextToken()
	return value
}

func (p *whereParser) parseValueList() []string {
	p.expect("(")
	values := []string{p.parseValue()}
	for p.err == nil && p.atToken(tokenOperator, ",") { // maxWhereBytes limits the number of values
		p.nextToken()
		values = append(values, p.parseValue())
	}
	p.expect(")")
	return values
}

func (p *whereParser) expect(sign string) {
	if p.err != nil {
		return
	}
	if !p.atToken(tokenOperator, sign) {
		p.fail("expected %s, found %s", sign, p.describeToken())
		return
	}
	p.nextToken()
}
