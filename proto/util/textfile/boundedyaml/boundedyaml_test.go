package boundedyaml_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"llmos/proto/util/textfile/boundedyaml"
)

const (
	aliasHint    = "; use fewer aliases (*name), especially inside values that other aliases repeat"
	simplifyHint = "; simplify the YAML structure of the file"
)

// aliasChain returns 100 anchors. Each anchor after the first has the given format, in which %s is
// a list of ten aliases of the previous anchor.
func aliasChain(first, format string) string {
	text := "a0: &a0 " + first + "\n"
	for i := 1; i < 100; i++ {
		aliases := strings.Repeat(fmt.Sprintf("*a%d, ", i-1), 10)
		text += fmt.Sprintf("a%d: &a%d ", i, i) + fmt.Sprintf(format, "["+aliases+"]") + "\n"
	}
	return text
}

// repeatedAnchor returns a file that uses one anchor count times.
func repeatedAnchor(value string, count int) string {
	return "a: &a " + value + "\nb: [" + strings.Repeat("*a, ", count) + "]\n"
}

func TestParseRejectsExpensiveFiles(t *testing.T) {
	thousandValues := "[" + strings.Repeat("x, ", 999) + "]"
	mebibyte := strings.Repeat("x", 1<<20)
	longKeys := strings.Repeat("{"+strings.Repeat("k", 250)+": ", 30)
	for _, test := range []struct {
		name string
		text string
		line int
		want string // empty if the file is valid
	}{
		{"values at the limit", repeatedAnchor(thousandValues, 400), 0, ""},
		{"values above the limit", repeatedAnchor(thousandValues, 401), 2, "the YAML aliases up to this line expand to 401000 values; the limit is 400000" + aliasHint},
		{"text at the limit", repeatedAnchor(mebibyte, 16), 0, ""},
		{"text above the limit", repeatedAnchor(mebibyte, 17), 2, "the YAML aliases up to this line expand to 17825792 bytes of text; the limit is 16777216" + aliasHint},
		{"block scalar", repeatedAnchor("|-\n  "+mebibyte, 17), 3, "the YAML aliases up to this line expand to 17825792 bytes of text; the limit is 16777216" + aliasHint},
		{"nested lists", aliasChain("x", "%s"), 7, "the YAML aliases up to this line expand to 456783 values; the limit is 400000" + aliasHint},
		{"tags", aliasChain("x", "!!seq %s"), 7, "the YAML aliases up to this line expand to 456783 values; the limit is 400000" + aliasHint},
		{"merge keys", aliasChain("{k: x}", "{<<: %s}"), 7, "the YAML aliases up to this line expand to 469122 values; the limit is 400000" + aliasHint},
		{"alias in its own anchor", "a: &a [*a, *a]", 0, ""},
		{"tokens", strings.Repeat("[", 1<<20), 0, "the file has too many YAML tokens; the limit is 50000" + simplifyHint},
		{"punctuation in a string", `a: "` + strings.Repeat("[,", 1<<18) + `"`, 0, ""},
		{"nesting", strings.Repeat("[", 33), 1, "the file is nested more than 32 levels deep" + simplifyHint},
		{"long paths", longKeys + "[" + strings.Repeat("x,", 20_000), 1, "the file has too many values below long, nested keys; use shorter keys or less nesting"},
		{"documents", strings.Repeat("---\nx\n", 101), 201, "the file has more than 100 document markers (--- or ...); put one YAML document in each file"},
		{"tabs", `a: "x` + strings.Repeat("\t", 1<<16) + `x"`, 1, `the file has too many tabs on long lines; split the line, or write each tab as \t inside double quotes`},
		{"script with tabs", "a: |\n" + strings.Repeat("  x\tx\n", 20_000), 0, ""},
	} {
		t.Run(test.name, func(t *testing.T) {
			_, err := boundedyaml.Parse([]byte(test.text), 50_000)
			if test.want == "" {
				if err != nil {
					t.Errorf("Parse() = %v, want nil", err)
				}
				return
			}
			var got *boundedyaml.LimitError
			if !errors.As(err, &got) || got.Line != test.line || got.Error() != test.want {
				t.Errorf("Parse() = %#v, want line %d and %q", err, test.line, test.want)
			}
		})
	}
}

func TestUnmarshalChecksLimitsBeforeDecoding(t *testing.T) {
	var into map[string]any
	var limitErr *boundedyaml.LimitError
	if err := boundedyaml.Unmarshal([]byte(aliasChain("x", "%s")), &into); !errors.As(err, &limitErr) || into != nil {
		t.Errorf("Unmarshal() = %v with %d decoded keys, want a LimitError and no keys", err, len(into))
	}
}
