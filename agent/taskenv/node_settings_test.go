package taskenv

import (
	"slices"
	"testing"

	"llmos/agent/exec"
)

func TestNodeEnvRejectsInvalidAndPerTaskVariables(t *testing.T) {
	for entry, wantErr := range map[string]bool{
		"NCCL_IB_HCA==mlx5_0,mlx5_1": false, "EMPTY=": false, "NAME": true, "A B=1": true, "=1": true, "RANK=1": true, "LLMOS_JOB_ID=x": true, "PATH=/bin": true,
	} {
		if err := CheckNodeEnv([]string{entry}); (err != nil) != wantErr {
			t.Errorf("CheckNodeEnv(%q) = %v, want an error: %v", entry, err, wantErr)
		}
	}
}

func TestNodeMountsAreReadOnlyAndYieldToTheJob(t *testing.T) {
	dir := t.TempDir()
	mounts, err := ParseNodeMounts([]string{dir, dir + ":/opt/site/:ro"})
	if err != nil {
		t.Fatal(err)
	}
	own := exec.Mount{Source: "/data", Target: "/opt/site"}
	got, want := Site{Mounts: mounts}.withNodeMounts([]exec.Mount{own}), []exec.Mount{own, {Source: dir, Target: dir, ReadOnly: true}}
	if !slices.Equal(got, want) {
		t.Errorf("withNodeMounts() = %v, want %v", got, want)
	}
	for _, texts := range [][]string{{"relative"}, {dir + "/missing"}, {dir + ":rw"}, {dir + ":/a:rw"}, {dir + ":/"}, {dir, dir}} {
		if _, err := ParseNodeMounts(texts); err == nil {
			t.Errorf("ParseNodeMounts(%q) succeeded, want an error", texts)
		}
	}
}
