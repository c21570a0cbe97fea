package openai

import "testing"

func TestTurnsOfAConversation(t *testing.T) {
	const (
		opening = `[{"role":"system","content":"Be brief."}, {"role":"user","content":[{"type":"text","text":"\"role\":\"assistant\""}]}`
		answer  = `,{"content":"Hello.","role":"assistant"}`
		call    = `,{"type":"function_call","name":"f"}`
		next    = `,{"role":"user","content":"Go on."}`
	)
	for _, c := range []struct{ name, members, opening, history string }{
		{"first turn", `"messages":` + opening + `]`, opening, ""},
		{"second turn", `"messages":` + opening + answer + next + `]`, opening, opening + answer},
		{"third turn", `"messages":` + opening + answer + next + answer + next + `]`, opening, opening + answer + next + answer},
		{"function call", `"input":` + opening + call + next + `]`, opening, opening + call},
		{"other lists", `"a":[{"role":"assistant"}],"messages":` + opening + `],"b":[{"role":"assistant"}]`, opening, ""},
		{"plain prompt", `"a":[{"role":"assistant"}],"prompt":"Once upon a time"`, "", ""},
		{"token IDs", `"prompt":[[1,2],[3]]`, "", ""},
		{"no prompt", `"a":[{"role":"user"}]`, "", ""},
	} {
		a, err := ParseJSONRequest([]byte(`{"model":"m",` + c.members + `}`))
		if err != nil {
			t.Fatalf("%s: %v", c.name, err)
		}
		if got := string(a.Opening()); got != c.opening {
			t.Errorf("%s: Opening() = %s, want %s", c.name, got, c.opening)
		}
		if got, want := a.EstimateHistoryTokens(), len(c.history)/bytesPerToken; got != want {
			t.Errorf("%s: EstimateHistoryTokens() = %d, want %d", c.name, got, want)
		}
	}
}
