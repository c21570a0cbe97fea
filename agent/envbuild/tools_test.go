package envbuild

import (
	"os"
	"path/filepath"
	"testing"
)

func TestStartsTool(t *testing.T) {
	prefix := writeFiles(t, "bin/cmake", "#!/bin/sh\n")
	if err := os.WriteFile(filepath.Join(prefix, "bin/hf"), []byte("#!"+prefix+"/bin/python3\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	for script, want := range map[string]bool{
		"":                                   false,
		"#!/bin/sh\n# make\n":                false,
		"A=1 pip install 'a; b' \\\n c 2>&1": false,
		"if test -d a; then cd a; fi":        false,
		"cd a && A=1 make":                   true,
		"hf download gpt2":                   false,
		"cmake .":                            true,
		"sh build.sh":                        true,
		`export A="$(./detect)"`:             true,
	} {
		scripts := readSetupScripts(script, writeFiles(t, "build.sh", "ninja"))
		if got := startsTool(scripts, prefix); got != want {
			t.Errorf("startsTool(%q) = %v, want %v", scripts, got, want)
		}
	}
}
