package envbuild

import (
	"maps"
	"path/filepath"
	"strings"
	"testing"
)

func TestKeyDependsOnTheVersionOfASecretAndNotOnItsValue(t *testing.T) {
	variables := func(value, version string) map[string]string {
		s := &wheelServer{
			env:          []string{"CFLAGS=" + value},
			jobVariables: map[string]string{"CFLAGS": version},
			secrets:      readSecrets(writeFiles(t, "CFLAGS", value), version),
		}
		return s.keyVariables(wheelRequest{Variables: map[string]string{"CFLAGS": value, "FROM_SCRIPT": "-O2 " + value}}, nil)
	}
	first := variables("-DKEY=1", "1")
	if other := variables("-DKEY=2", "1"); !maps.Equal(first, other) {
		t.Errorf("the key reveals the value: %v and %v", first, other)
	}
	for _, name := range []string{"CFLAGS", "FROM_SCRIPT"} {
		if variables("-DKEY=1", "2")[name] == first[name] {
			t.Errorf("%s does not depend on the secret's version", name)
		}
	}
}

func TestScriptsNameOnlyTheirOwnVariables(t *testing.T) {
	job := map[string]string{"GPU_ARCH": "", "OUTPUT_DIR": "", "LR": ""}
	for script, want := range map[string]string{
		"cc -march=$GPU_ARCH":                    "GPU_ARCH",
		"P=GPU\neval echo \\$${P}_ARCH":          "GPU_ARCH",
		"A = GPU\nB = ARCH\nX = $($(A)_$(B))":    "GPU_ARCH",
		`if name.startswith("GPU_"):`:            "GPU_ARCH",
		"\x00LR\x00GPU_ARCH\x00":                 "GPU_ARCH",
		"add_custom_command(OUTPUT ${NAME}_DIR)": "",
	} {
		file := filepath.Join(writeFiles(t, "script", script), "script")
		if got := strings.Join(scanScripts([]string{file}).variablesAmong(job), " "); got != want {
			t.Errorf("the script %q uses %q, want %q", script, got, want)
		}
	}
}
