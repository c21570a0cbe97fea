package jobspec

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

func TestNodeConstraintExpressionsAreParsed(t *testing.T) {
	for text, want := range map[string]string{
		"gpu_model in (A100, H100) and not rack = r7": "gpu_model in (A100, H100) and rack != r7",
		"a = 1 or b = 2 and c = 3":                    "a = 1 or b = 2 and c = 3",
		"(a = 1 or b = 2) and c = 3":                  "(a = 1 or b = 2) and c = 3",
		"not (a = 1 and b = 2)":                       "not (a = 1 and b = 2)",
		"not not exists nvme":                         "not not exists nvme",
		"a not in (x)":                                "a != x",
		"a not in (x, y)":                             "a not in (x, y)",
		`a = "two words" or 'b' = 'it"s'`:             `a = "two words" or b = 'it"s'`,
		`a = "and"`:                                   `a = "and"`,
		"zone=eu-west/1":                              "zone = eu-west/1",
		"a = 1 or (b = 2 or c = 3)":                   "a = 1 or (b = 2 or c = 3)",
	} {
		e, err := ParseWhere(text)
		if err != nil {
			t.Errorf("ParseWhere(%q) failed: %v", text, err)
			continue
		}
		if got := FormatWhere(e); got != want {
			t.Errorf("FormatWhere(ParseWhere(%q)) = %s, want %s", text, got, want)
		}
		c := &validator{}
		if c.checkWhere("where", e); len(c.errs) > 0 {
			t.Errorf("checkWhere() of the parsed condition %q reported %v, want no errors", text, c.errs)
		}
	}
	for text, want := range map[string]string{
		"":                         "column 1: expected a label name, found the end of the condition",
		"a":                        "column 2: expected =, !=, \"in\" or \"not in\", found the end of the condition (hint: to require only that the label is set, use: exists a)",
		"a == b":                   `column 3: expected =, !=, "in" or "not in", found "==" (hint: use = instead of ==)`,
		"a = b c = d":              `column 7: expected the end of the condition, found "c"`,
		"a = and":                  `column 5: expected a value, found the keyword and (hint: to use the keyword as a value, put it in quotes: "and")`,
		"(a = b":                   "column 7: expected ), found the end of the condition",
		"a in b":                   `column 6: expected (, found "b"`,
		"a in ()":                  `column 7: expected a value, found ")"`,
		"a in (b,)":                `column 9: expected a value, found ")"`,
		"a not b":                  `column 7: expected "in" after "not", found "b"`,
		"a = 'b":                   "column 5: missing closing quote",
		"ä = b":                    `column 1: expected a label name, found "ä"`,
		"x = ä":                    `column 5: expected a value, found "ä"`,
		"a ~ b":                    `column 3: expected =, !=, "in" or "not in", found "~"`,
		"not":                      "column 4: expected a label name, found the end of the condition",
		strings.Repeat("(", 40):    "nested more than 16 levels deep",
		strings.Repeat("not ", 40): "nested more than 16 levels deep",
		strings.Repeat("a", 200):   "invalid label name",
		"a in (" + strings.Repeat("b,", 300) + "b)":    "more than 256 comparisons and values",
		strings.Repeat("a = b or ", 1000) + "a = b":    "bytes long; the limit is 4096",
		"a = " + strings.Repeat("b", limits.IDBytes+1): "column 5: the value is 129 bytes long",
		strings.Repeat("a = b and ", 256) + "a = b":    "more than 256 comparisons and values",
		"a = b or or c = d":                            `column 10: expected a label name, found "or"`,
		"exists (a)":                                   `column 8: expected a label name, found "("`,
		"a in (A, H) and not rack = r7 or rack r8":     `column 39: expected =, !=, "in" or "not in", found "r8"`,
		"gpu_model = H100-80GB AND rack = r1":          `column 23: expected the end of the condition, found "AND"`,
		"a = b)":                                       `column 6: expected the end of the condition, found ")"`,
		"\n\n a = b\n and":                             "column 14: expected a label name, found the end of the condition",
		"a != ":                                        "column 6: expected a value, found the end of the condition",
		`"" = b`:                                       `column 1: invalid label name ""`,
	} {
		_, err := ParseWhere(text)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("ParseWhere(%.40q) returned %v, want an error that contains %q", text, err, want)
		}
	}
}

// genExpr generates expressions in the form that the parser produces, in which every "and" or "or"
// has at least two operands.
func genExpr(depth int) *rapid.Generator[*pb.Expr] {
	return rapid.Custom(func(t *rapid.T) *pb.Expr {
		kind := 0
		if depth > 0 {
			kind = rapid.IntRange(0, 3).Draw(t, "kind")
		}
		list := func() *pb.ExprList {
			return &pb.ExprList{Of: rapid.SliceOfN(genExpr(depth-1), 2, 4).Draw(t, "of")}
		}
		switch kind {
		case 1:
			return &pb.Expr{Expr: &pb.Expr_All{All: list()}}
		case 2:
			return &pb.Expr{Expr: &pb.Expr_Any{Any: list()}}
		case 3:
			return &pb.Expr{Expr: &pb.Expr_Not{Not: genExpr(depth-1).Draw(t, "not")}}
		}
		return &pb.Expr{Expr: &pb.Expr_Match{Match: &pb.ExprMatch{Key: rapid.StringMatching(`[a-z][a-z0-9._/-]{0,5}`).Draw(t, "key"),
			Values: rapid.SliceOfN(rapid.StringMatching(`[ -!#-~]{1,6}|[ -&(-~]{1,6}`), 0, 3).Draw(t, "values")}}}
	})
}

func TestNodeConstraintsSurviveFormatAndParse(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		e := genExpr(3).Draw(t, "condition")
		text := FormatWhere(e)
		if len(text) > maxWhereBytes {
			t.Skip()
		}
		got, err := ParseWhere(text)
		if err != nil {
			t.Fatalf("ParseWhere(%q) failed: %v", text, err)
		}
		if !proto.Equal(got, e) {
			t.Fatalf("ParseWhere(%q) = %v, want the original expression %v", text, got, e)
		}
	})
}

func FuzzWhere(f *testing.F) {
	for _, text := range []string{"a = b", "a in (b, 'c d') and not (exists e or f != g)", "not", "((", "a = \"b"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		e, err := ParseWhere(text)
		if err != nil {
			return
		}
		again, err := ParseWhere(FormatWhere(e))
		if err != nil && len(FormatWhere(e)) <= maxWhereBytes {
			t.Fatalf("FormatWhere(ParseWhere(%q)) = %q, want text that parses; ParseWhere() returned %v", text, FormatWhere(e), err)
		}
		if err == nil && !proto.Equal(e, again) {
			t.Fatalf("FormatWhere(ParseWhere(%q)) = %q, want text that parses to the same condition", text, FormatWhere(e))
		}
	})
}

func TestMalformedNodeConstraintsAreRejected(t *testing.T) {
	match := func(key string, values ...string) *pb.Expr {
		return &pb.Expr{Expr: &pb.Expr_Match{Match: &pb.ExprMatch{Key: key, Values: values}}}
	}
	deep := match("a")
	for range 100 {
		deep = &pb.Expr{Expr: &pb.Expr_Not{Not: deep}}
	}
	for want, e := range map[string]*pb.Expr{
		"where: the condition has an empty subexpression":         {},
		"where: the condition is nested":                          deep,
		`where: invalid label name "a b"`:                         match("a b"),
		"where: a value for label a is 200 bytes long":            match("a", strings.Repeat("x", 200)),
		"where: the condition has more than 256 comparisons":      match("a", make([]string, 300)...),
		"where: the condition has an empty subexpression (hint: ": {Expr: &pb.Expr_All{All: &pb.ExprList{}}},
	} {
		spec := newValidSpec()
		spec.Placement = &pb.PlacementSpec{Where: e}
		if err := Validate(spec); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Validate() = %v, want an error that contains %q", err, want)
		}
	}
	if got := FormatWhere(nil); got != "" {
		t.Errorf("FormatWhere(nil) = %q, want an empty string", got)
	}
	if got := FormatWhere(deep); !strings.HasSuffix(got, "not exists a") {
		t.Errorf("FormatWhere() of a deeply nested condition = %q, want it to end with \"not exists a\"", got)
	}
}
