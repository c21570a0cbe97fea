package processsetup

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/agent/taskfs"
	"llmos/proto/taskconventions"
)

// TestCommandLookupFindsProgramOrExplainsFailure looks up programs in a directory tree that mimics
// a node. Some of the PATH directories do not exist.
func TestCommandLookupFindsProgramOrExplainsFailure(t *testing.T) {
	node := t.TempDir()
	for path, text := range map[string]string{"bin/python3": "", "bin/tool": "#!/bin/sh\n", "bin/trainer": "#!/usr/bin/env python3\n", "bin/data/x": "", "work/start": "",
		"venv/bin/python3": ""} {
		if err := os.MkdirAll(filepath.Join(node, filepath.Dir(path)), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(node, path), []byte(text), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(filepath.Join(node, "bin/notes"), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	files, err := taskfs.NewAccess(nil, nil, nil).Root()
	if err != nil {
		t.Fatal(err)
	}
	defer files.Close()
	const gone = "VIRTUAL_ENV=/N/gone"
	for _, c := range []struct {
		name, path, environment string
		want                    string // the file and note, or the exit code and reason; /N stands for the node's directory
	}{
		{"python3", "/N/venv/bin:/N/bin", "VIRTUAL_ENV=/N/venv", "/N/venv/bin/python3 "},
		{"tool", "/N/bin:/N/none", "", "/N/bin/tool "},
		{"tool", "/N/none:/N/bin", "", "/N/bin/tool PATH contains /N/none, which does not exist on node n1"},
		{"python3", "/N/none:/N/bin", "", "/N/bin/python3 PATH contains /N/none, which does not exist on node n1"},
		{"tool", "/N/gone/bin:/N/bin", gone, "/N/bin/tool PATH contains /N/gone/bin, which does not exist on node n1"},
		{"/N/bin/tool", "/N/gone/bin:/N/none:/N/bin", gone, "/N/bin/tool PATH contains /N/gone/bin, which does not exist on node n1"},
		{"python3", "/N/gone/bin:/N/bin", gone, `127 VIRTUAL_ENV: the Python environment /N/gone does not exist on node n1, so "python3" would run /N/bin/python3 from a different environment; ` +
			"create the environment on a file system that the node can access, or submit with llmos run --no-environment"},
		{"trainer", "/N/gone/bin:/N/bin", "CONDA_PREFIX=/N/gone", `127 CONDA_PREFIX: the Python environment /N/gone does not exist on node n1, so "trainer" would run /N/bin/trainer from a different environment; ` +
			"create the environment on a file system that the node can access, or submit with llmos run --no-environment"},
		{"python3", "/N/venv/bin:/N/gone/bin:/N/bin", gone, "/N/venv/bin/python3 "},
		{"torchrun", "/N/gone/bin:/N/none:/N/bin", gone, `127 command "torchrun" was not found on node n1 (PATH=/N/gone/bin:/N/none:/N/bin); PATH contains /N/gone/bin, /N/none, which do not exist on node n1`},
		{"notes", "/N/bin", "", `126 command "notes" is not executable on node n1`},
		{"data", "/N/bin", "", `126 command "data" is a directory on node n1`},
		{"./start", "/N/bin", "", "/N/work/start "},
		{"./stop", "/N/bin", "", `127 command "./stop" was not found on node n1`},
		{"start", "", "", `127 command "start" was not found on node n1 (PATH=)`},
		{"start", ":/N/bin", "", "/N/work/start "},
	} {
		here := strings.NewReplacer("/N/", node+"/")
		env := []string{"PATH=" + taskconventions.DefaultPath, "PATH=" + here.Replace(c.path), here.Replace(c.environment)}
		found, fault := ResolveCommand(files, here.Replace(c.name), env, filepath.Join(node, "work"), "n1")
		got := found.Path + " " + found.Warning
		if fault != nil {
			got = map[int]string{ExitNotFound: "127 ", ExitNotExecutable: "126 "}[fault.Code] + fault.Reason
		}
		if want := here.Replace(c.want); got != want {
			t.Errorf("looking up the command %s in PATH %s returned\n%s, want\n%s", c.name, c.path, got, want)
		}
	}
}
