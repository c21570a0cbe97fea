package project

import (
	"bytes"
	"testing"
)

func TestPyprojectWithoutDependenciesIsNotARequirementsFile(t *testing.T) {
	dir := writeTree(t, "", "pyproject.toml", "[tool.ruff]\nline-length = 100\n", "requirements.txt", "torch\n")
	for _, step := range [][3]string{{"README", "", "requirements.txt"}, {"pyproject.toml", "[project]\r\ndependencies = []\r\n", "pyproject.toml"}, {"uv.lock", "", "uv.lock"}} {
		if got := DetectRequirements(writeTree(t, dir, step[0], step[1])); got != step[2] {
			t.Errorf("after writing %s: detected %q, want %q", step[0], got, step[2])
		}
	}
}

func TestDependencyHashChangesOnlyWithBuildInputs(t *testing.T) {
	dir := writeTree(t, "", "req/all.txt", "-r base.txt\n-e lib\n", "req/base.txt", "-r all.txt\ntorch\n", "lib/setup.py", "", "install.sh", "")
	hash := func() []byte {
		sum, usesCode, err := HashDependencies(dir, "req/all.txt", "sh install.sh")
		if err != nil || usesCode {
			t.Fatalf("HashDependencies returned usesCode %v and error %v", usesCode, err)
		}
		return sum
	}
	for file, changes := range map[string]bool{"req/base.txt": true, "lib/setup.py": true, "install.sh": true, ".python-version": true, "train.py": false, "lib/model.py": false} {
		before := hash()
		if writeTree(t, dir, file, "changed"); bytes.Equal(before, hash()) == changes {
			t.Errorf("a change of %s changes the hash: %v, want %v", file, !changes, changes)
		}
	}
}

func TestLocalPackageMakesEnvironmentDependOnCode(t *testing.T) {
	for line, want := range map[string]bool{".": true, "./lib": true, "vendor/lib": true, "a-1.0-py3-none-any.whl": true, "a @ file:///a": true, "--find-links wheels": true,
		`source = { directory = "lib" }`: true, "torch==2.9.0": false, "-e .": false, "git+https://example.com/a.git": false, "https://example.com/a.whl": false,
		"-f https://example.com/": false, `source = { editable = "." }`: false} {
		if _, got, _ := HashDependencies(writeTree(t, "", "r.txt", line+"\n"), "r.txt", ""); got != want {
			t.Errorf("%s: usesCode = %v, want %v", line, got, want)
		}
	}
}
