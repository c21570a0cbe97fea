package jobspec

import "testing"

func TestMisspelledFieldNameGetsSuggestion(t *testing.T) {
	known := []string{"name", "count", "command", "env", "workdir", "resources", "retries"}
	for word, want := range map[string]string{"replcas": "count", "replicas": "count", "comand": "command", "nmae": "name",
		"working_dirs": "workdir", "xyz": "", "resource": "resources", "e": ""} {
		if got, _ := SuggestField(word, known); got != want {
			t.Errorf("SuggestField(%q) = %q, want %q", word, got, want)
		}
	}
}
