package project

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const (
	withDependencies = "[project]\nname = 'app'\ndependencies = ['torch']\n"
	poetryProject    = "[tool.poetry.dependencies]\ntorch = '*'\n[build-system]\nrequires = ['poetry-core']\n"
)

func openProject(t *testing.T, r Request) *Project {
	t.Helper()
	r.Detect, r.MaxBytes = true, DefaultMaxBytes
	p, err := Open(t.Context(), r)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func TestDependencyFileIsChosenByItsContent(t *testing.T) {
	for _, c := range []struct {
		name, want, notice string
		tree               []string
	}{
		{"only tool settings", "", "", []string{"pyproject.toml", "[tool.ruff]\n[tool.x]\ndependencies = ['a']\n"}},
		{"dependencies of a tool", "requirements.txt", "", []string{"pyproject.toml", "[project]\nname = 'a'\n[tool.hatch.envs.test]\ndependencies = ['pytest']\n", "requirements.txt", ""}},
		{"empty list and lock file", "requirements.txt", "", []string{"pyproject.toml", "[project]\ndependencies = []\n", "uv.lock", "", "requirements.txt", ""}},
		{"dotted keys, byte order mark and CRLF", "pyproject.toml", "", []string{"pyproject.toml", "\ufeffproject.name = 'a'\r\nproject.dependencies = ['b']\r\n"}},
		{"both files", "uv.lock", "using uv.lock instead of requirements.txt", []string{"pyproject.toml", withDependencies, "uv.lock", "", "requirements.txt", ""}},
		{"ignored lock file", "uv.lock", "", []string{"pyproject.toml", withDependencies, "uv.lock", "", ".gitignore", "uv.lock"}},
		{"excluded lock file", "pyproject.toml", "", []string{"pyproject.toml", withDependencies, "uv.lock", "", IgnoreFile, "uv.lock"}},
		{"ignored pin", "requirements.txt", "not using .python-version", []string{"requirements.txt", "", ".python-version", "3.8", ".gitignore", ".python-version"}},
		{"ignored package", "requirements.txt", "not uploading excluded paths that the dependencies use: vendor/lib;", []string{"requirements.txt", "-e vendor/lib", "vendor/lib/setup.py", "", "vendor/lib/a.py", "", ".gitignore", "vendor"}},
		{"package without dependencies", "pyproject.toml", "", []string{"pyproject.toml", "[build-system]\n[project]\nname = 'a'\n"}},
		{"workspace root", "pyproject.toml", "", []string{"pyproject.toml", "[tool.uv.workspace]\nmembers = ['a']\n"}},
		{"setup.py", "setup.py", "", []string{"setup.py", "from setuptools import setup", "pyproject.toml", "[build-system]\n"}},
		{"versioneer", "setup.py", "the project's version is 0+unknown", []string{"setup.py", "import setuptools", "setup.cfg", "[versioneer]", ".git/HEAD", ""}},
		{"script named setup.py", "", "", []string{"setup.py", "download_data()"}},
		{"invalid TOML", "pyproject.toml", "cannot read pyproject.toml: toml: line 1", []string{"pyproject.toml", "[project"}},
		{"Poetry", "", "--setup 'uvx poetry install'", []string{"pyproject.toml", poetryProject}},
		{"Poetry 2", "pyproject.toml", "not installing poetry.lock", []string{"pyproject.toml", withDependencies, "poetry.lock", ""}},
		{"conda", "", "-f environment.yaml", []string{"environment.yaml", ""}},
		{"another name", "", "--requirements requirements/train.txt", []string{"requirements/train.txt", ""}},
	} {
		p := openProject(t, Request{Dir: writeTree(t, "", c.tree...)})
		if notices := strings.Join(p.Notices, "\n"); p.Requirements != c.want || !strings.Contains(notices, c.notice) || c.notice == "" && notices != "" {
			t.Errorf("%s: chose %q with the notices %q, want %q with %q", c.name, p.Requirements, notices, c.want, c.notice)
		}
	}
}

func TestInvalidRequirementsFileIsRejected(t *testing.T) {
	dir := writeTree(t, "", "environment.yml", "", "private.txt", "", IgnoreFile, "private.txt")
	for file, want := range map[string]string{"missing.txt": "does not exist", "private.txt": "is excluded from the uploaded files", "environment.yml": "neither pip nor uv can install"} {
		if _, err := Open(t.Context(), Request{Dir: dir, Requirements: file, MaxBytes: DefaultMaxBytes}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Open(%s) = %v, want an error with %q", file, err, want)
		}
	}
}

func TestWorkspaceHasOnlyTheReferencedFiles(t *testing.T) {
	member := func(name, rest string) string { return "[project]\nname = '" + name + "'\n" + rest }
	for _, c := range []struct {
		name, dir, want string
		tree            []string
	}{
		{"uv workspace", "apps/train", "apps/other/pyproject.toml libs/a/a.py libs/a/pyproject.toml libs/deep/b/b.py libs/deep/b/pyproject.toml pyproject.toml uv.lock", []string{
			"pyproject.toml", "[tool.uv.workspace]\nmembers = ['apps/*', 'libs/**']\nexclude = ['apps/old']\n[tool.uv.sources]\nlib_b = {workspace = true}\n", "uv.lock", "", "data.bin", "",
			"apps/train/pyproject.toml", member("train", "dependencies = ['Lib.A[x] >= 1']\n[tool.uv.sources]\nlib-a = [{workspace = true, marker = 'x'}]\n"),
			"apps/other/pyproject.toml", member("other", ""), "apps/other/main.py", "", "apps/old/pyproject.toml", member("old", ""),
			"libs/a/pyproject.toml", member("lib-a", "dependencies = ['lib-b']"), "libs/a/a.py", "", "libs/deep/b/pyproject.toml", member("lib-b", ""), "libs/deep/b/b.py", ""}},
		{"excluded from a workspace", "old", "", []string{"pyproject.toml", "[tool.uv.workspace]\nmembers = ['*']\nexclude = ['old']\n", "old/pyproject.toml", withDependencies}},
		{"path source", "app", "lib/lib.py lib/setup.py", []string{"app/pyproject.toml", member("app", "dependencies = ['lib']\n[tool.uv.sources]\nlib.path = '../lib'\n"),
			"lib/setup.py", "", "lib/lib.py", "", "lib/.env", "", "other/x", ""}},
		{"requirements", "app", "base.txt c/c.txt lib/setup.py wheels/a.whl", []string{
			"app/requirements.txt", "-r \\\n ../base.txt # x\n--editable=../lib[gpu]\n# -e ../other\n-e /opt/lib\n", "base.txt", "-c c/c.txt\n-r app/requirements.txt\na @ file:../wheels/a.whl\n",
			"c/c.txt", "", "lib/setup.py", "", "wheels/a.whl", "", "wheels/b.whl", "", "other/setup.py", ""}},
	} {
		p := openProject(t, Request{Dir: filepath.Join(writeTree(t, "", c.tree...), c.dir)})
		var got []string
		if p.Workspace != nil {
			got = p.Workspace.Names()
		}
		if slices.Sort(got); strings.Join(got, " ") != c.want || c.want != "" && p.Subdir != c.dir {
			t.Errorf("%s: the workspace has %q around %q, want %q", c.name, got, p.Subdir, c.want)
		}
	}
}

func TestKeyChangesOnlyWithKnownInputs(t *testing.T) {
	dir := writeTree(t, "", "req/all.txt", "-r base.txt\n-e lib\n./copied\n", "req/base.txt", "-r all.txt\ntorch\n", "lib/setup.py", "", "copied/a.py", "", "install.sh", "", "tools/a", "")
	r := Request{Dir: dir, Requirements: "req/all.txt", Scripts: []string{"sh install.sh tools"}}
	if got, want := openProject(t, r).GuessedInputs(), []string{"tree:copied", "tree:tools"}; !slices.Equal(got, want) {
		t.Errorf("GuessedInputs = %q, want %q", got, want)
	}
	for file, want := range map[string]bool{"req/base.txt": true, "lib/setup.py": true, "install.sh": true, ".python-version": true, "wheels/a.whl": true, "train.py": false, "lib/model.py": false} {
		before, _ := openProject(t, r).Key()
		writeTree(t, dir, file, "changed")
		if after, err := openProject(t, r).Key(); (before != after) != want || err != nil {
			t.Errorf("after an edit of %s, Key() changed = %v, want %v (error: %v)", file, !want, want, err)
		}
	}
}

func TestSelectedMembersAreUploaded(t *testing.T) {
	dir := writeTree(t, "", "pyproject.toml", "[tool.uv.workspace]\nmembers = ['*']\n", "app/pyproject.toml", withDependencies, "other/pyproject.toml", "[project]\nname = 'o_1'\n", "other/o.py", "")
	for flag, want := range map[string]bool{"--all-packages": true, "--package=o-1": true, "--package=app": false} {
		if got := openProject(t, Request{Dir: filepath.Join(dir, "app"), Selection: []string{flag}}).Tree().Has("other/o.py"); got != want {
			t.Errorf("with %s, the other member's code is uploaded: %v, want %v", flag, got, want)
		}
	}
}
