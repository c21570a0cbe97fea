package container

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestApptainerOrSingularityIsFoundWithItsVersion checks that the PATH search prefers Apptainer to
// Singularity, recognizes Apptainer under either name, and reports a version that is too old.
func TestApptainerOrSingularityIsFoundWithItsVersion(t *testing.T) {
	for _, c := range []struct{ programs, says, kind, version, fault string }{
		{"", "", "", "", ""},
		{"apptainer singularity", "apptainer version 1.4.5-1.el9", apptainerName, "1.4.5-1.el9", ""},
		{"singularity", "apptainer version 1.1.0", apptainerName, "1.1.0", ""},
		{"singularity", "singularity-ce version 4.1.2-jammy", singularityName, "4.1.2-jammy", ""},
		{"singularity", "singularity version 3.8.7", "", "", "is version 3.8.7, but running images requires 3.10 or later"},
		{"apptainer", "what?", "", "", "cannot parse the version output"},
	} {
		dir := t.TempDir()
		t.Setenv("PATH", dir)
		for _, name := range strings.Fields(c.programs) {
			if err := os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\necho "+c.says+"\n"), 0o755); err != nil {
				t.Fatal(err)
			}
		}
		got, err := DetectApptainer(context.Background())
		if got.Kind != c.kind || got.Version != c.version || (err == nil) != (c.fault == "") || err != nil && !strings.Contains(err.Error(), c.fault) {
			t.Errorf("DetectApptainer() with %q printing %q = %+v, %v; want %s %s and the error %q",
				c.programs, c.says, got, err, c.kind, c.version, c.fault)
		}
		if (ApptainerFingerprint() == "") != (c.programs == "") {
			t.Errorf("ApptainerFingerprint() with the programs %q = %q, want it empty only without programs",
				c.programs, ApptainerFingerprint())
		}
	}
}

func TestApptainerCommandHasExpectedArguments(t *testing.T) {
	c := ApptainerCommand{Binary: "/usr/bin/apptainer", Image: "/shared/train.sif", Command: []string{"python", "train.py"}, Workdir: "/workspace",
		Env: []string{"HOME=/short/work"}, Home: "/data/work", Temp: "/data/tmp",
		Binds: []BindMount{{"/data/work", "/short/work", false}, {`/mnt/a "b", c`, "/data", true}}, NVIDIA: true}
	want := `/usr/bin/apptainer|--quiet|exec|--userns|--no-eval|--no-mount|hostfs,tmp|--pwd|/workspace|--home|/data/work:/short/work|--nv|` +
		`--mount|type=bind,source=/data/tmp,destination=/tmp|--mount|type=bind,source=/data/tmp,destination=/var/tmp|` +
		`--mount|type=bind,"source=/mnt/a ""b"", c",destination=/data,ro|/shared/train.sif|python|train.py`
	if got := strings.Join(c.Argv(), "|"); got != want {
		t.Errorf("Argv() =\n%s, want\n%s", got, want)
	}
}

// TestContainerEnvVarsGetApptainerPrefix checks the environment of Apptainer and Singularity.
// Variables that override the image's get the runtime's prefix, and defaults and the runtime's own
// settings do not.
func TestContainerEnvVarsGetApptainerPrefix(t *testing.T) {
	for runner, want := range map[string]string{
		"/usr/bin/apptainer": "HOME=/t|TMPDIR=/t|PATH=/bin|HF_HOME=/cache/hf|" +
			"APPTAINERENV_RANK=1|APPTAINERENV_PREPEND_PATH=/opt/bin|APPTAINERENV_APPEND_PATH=/last|APPTAINERENV_APPTAINER_BIND=/etc",
		"/usr/bin/singularity": "HOME=/t|TMPDIR=/t|PATH=/bin|HF_HOME=/cache/hf|" +
			"SINGULARITYENV_RANK=1|SINGULARITYENV_PREPEND_PATH=/opt/bin|SINGULARITYENV_APPEND_PATH=/last|SINGULARITYENV_APPTAINER_BIND=/etc",
	} {
		c := ApptainerCommand{Binary: runner, Temp: "/t", DefaultEnv: []string{"HF_HOME=/cache/hf"},
			Env: []string{"RANK=1", "HOME=/work", "PATH=/opt/bin:${PATH}:/last", "APPTAINER_BIND=/etc"}}
		if got := strings.Join(c.Environment([]string{"PATH=/bin"}), "|"); got != want {
			t.Errorf("Environment() =\n%s, want\n%s", got, want)
		}
	}
}
