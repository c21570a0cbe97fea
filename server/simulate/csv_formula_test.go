package simulate

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func TestSpreadsheetFormulasAreEscaped(t *testing.T) {
	for text, want := range map[string]string{"H100-80GB": "H100-80GB", "ann@example.org": "ann@example.org", "o'neil": "o'neil", "": "",
		"=1+1": "'=1+1", "+1": "'+1", "-1": "'-1", "@A1": "'@A1", "＝1": "'＝1", "\t=1": "\t'=1", " =1": " '=1", "a;=1": "a;'=1", `a;"=1`: `a;"'=1`, "'=1": "''=1"} {
		if got := escapeFormula(text); got != want {
			t.Errorf("escapeFormula(%q) = %q, want %q", text, got, want)
		}
	}
}

func TestSpreadsheetFormulaEscapingIsReversible(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		text := rapid.StringOf(rapid.RuneFrom([]rune("a'=＋-; \"\n"))).Draw(t, "text")
		if got := unescapeFormula(escapeFormula(text)); got != text {
			t.Fatalf("unescapeFormula(escapeFormula(%q)) = %q, want the original text", text, got)
		}
	})
}

func TestExportedCSVContainsNoSpreadsheetFormulas(t *testing.T) {
	var out bytes.Buffer
	err := NewHistoryWriter(&out, true).Write([]HistoryRecord{{ID: "-a", User: "@b", Queue: "+c", Model: "=1+1|H100", State: "=d", Submit: 1, Start: 2, End: 3, Tasks: 1, GPUs: 1}})
	if want := "'-a,'@b,'+c,1.000,2.000,3.000,1,1,0.000,0,0,0,'=1+1|H100,'=d,0\n"; err != nil || !strings.HasSuffix(out.String(), want) {
		t.Fatalf("HistoryWriter.Write() wrote %q with error %v, want the row %q", &out, err, want)
	}
	trace, err := ReadTrace("history.csv", &out)
	if err != nil {
		t.Fatal(err)
	}
	if j := trace.Jobs[0]; j.Name != "-a" || j.User != "@b" || j.Queue != "+c" || !slices.Contains(j.Models, "=1+1") {
		t.Errorf("ReadTrace() of the exported CSV returned %+v, want the original unescaped fields", j)
	}
}
