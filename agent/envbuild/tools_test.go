package envbuild

import "testing"

func TestStartsTool(t *testing.T) {
	for script, want := range map[string]bool{
		"":                                   false,
		"#!/bin/sh\n# make\n":                false,
		"A=1 pip install 'a; b' \\\n c 2>&1": false,
		"if test -d a; then cd a; fi":        false,
		"cd a && A=1 make":                   true,
		"sh build.sh":                        true,
		`export A="$(./detect)"`:             true,
	} {
		scripts := readSetupScripts(script, writeFiles(t, "build.sh", "ninja"))
		if got := startsTool(scripts); got != want {
			t.Errorf("startsTool(%q) = %v, want %v", scripts, got, want)
		}
	}
}
