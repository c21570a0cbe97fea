package envspec

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"llmos/proto/limits"
)

// newTree returns a tree with the given files. An entry is NAME, NAME=CONTENT or NAME->TARGET.
func newTree(t *testing.T, entries ...string) Tree {
	t.Helper()
	dir, tree := t.TempDir(), NewTree()
	for i, entry := range entries {
		if name, target, isLink := strings.Cut(entry, "->"); isLink {
			tree.Links[name] = target
			continue
		}
		name, content, _ := strings.Cut(entry, "=")
		tree.Files[name] = filepath.Join(dir, fmt.Sprint(i))
		if err := os.WriteFile(tree.Files[name], []byte(content), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return tree
}

func newAccesses(names ...string) Accesses {
	a := Accesses{Opened: map[string]bool{}}
	for _, name := range names {
		a.Opened[name] = true
	}
	return a
}

func TestOnlyRelevantEditsChangeInputs(t *testing.T) {
	for _, c := range []struct {
		name, files, opened string
		changes, keeps      string // each edit adds or replaces one entry
	}{
		{"editable package", "pyproject.toml README.md app/__init__.py app/model.py train.py", ". app pyproject.toml README.md",
			"pyproject.toml=x other/__init__.py", "README.md=x app/model.py=x app/new.py new.py notes.txt"},
		{"copied package", "requirements.txt lib/setup.py lib/a/__init__.py lib/a/b/c.py train.py", ". lib lib/a lib/a/b requirements.txt lib/setup.py lib/a/__init__.py lib/a/b/c.py",
			"lib/a/b/c.py=x lib/a/new.py lib/a/data/x.json lib/z/__init__.py", "train.py=x notes.txt tools/__init__.py"},
		{"version in a module", "setup.py app/__init__.py app/nn/layer.py", ". app app/nn setup.py app/__init__.py", "app/__init__.py=x", "app/nn/layer.py=x app/nn/new.py"},
		{"extension", "setup.py csrc/a.cu csrc/notes.md", ". csrc setup.py csrc/a.cu", "csrc/a.cu=x csrc/b.cu", "csrc/notes.md=x train.py"},
		{"script", "install.sh scripts/deps.sh", ". install.sh scripts/deps.sh", "scripts/deps.sh=x", "run.sh scripts/other.sh"},
		{"link", "v1/r.txt v2/r.txt current->v1 other->v2", "v1/r.txt", "current->v2", "v2/r.txt=x other->v3"},
	} {
		files := strings.Fields(c.files)
		names := newAccesses(strings.Fields(c.opened)...).InputNames(newTree(t, files...))
		before, err := Measure(newTree(t, files...), Options{}, names)
		for want, edits := range map[bool]string{true: c.changes, false: c.keeps} {
			for edit := range strings.FieldsSeq(edits) {
				after, afterErr := Measure(newTree(t, append(slices.Clone(files), edit)...), Options{}, names)
				if got := !maps.Equal(before, after); got != want || errors.Join(err, afterErr) != nil {
					t.Errorf("%s: after the edit %s, the inputs %v changed = %v, want %v (error: %v)",
						c.name, edit, names, got, want, errors.Join(err, afterErr))
				}
			}
		}
	}
}

func TestInputsStayWithinLimitsAndCoverEveryOpenedFile(t *testing.T) {
	read := []string{"setup.py", "odd/\xff.txt", "long/" + strings.Repeat("x", 300)}
	for i := range 400 {
		read = append(read, fmt.Sprintf("lib/package%d/module%d.py", i%80, i))
	}
	files := append(slices.Clone(read), "train.py")
	names := newAccesses(read...).InputNames(newTree(t, files...))
	if len(names) > limits.BuildInputs || slices.ContainsFunc(names, func(name string) bool { return len(name) > limits.BuildInputNameBytes }) {
		t.Errorf("InputNames() = %q, want at most %d names of at most %d bytes", names, limits.BuildInputs, limits.BuildInputNameBytes)
	}
	before, _ := Measure(newTree(t, files...), Options{}, names)
	for _, name := range []string{read[0], read[1], read[2], read[200], "train.py"} {
		after, _ := Measure(newTree(t, append(slices.Clone(files), name+"=x")...), Options{}, names)
		if got, want := !maps.Equal(before, after), name != "train.py"; got != want {
			t.Errorf("after an edit of %q, the inputs %q changed = %v, want %v", name, names, got, want)
		}
	}
}

func TestUnobservedBuildDependsOnEverything(t *testing.T) {
	if got, want := (Accesses{Unknown: true}).InputNames(newTree(t, "a")), []string{"tree:.", "variables", "git-tags"}; !slices.Equal(got, want) {
		t.Errorf("InputNames = %q, want %q", got, want)
	}
}

func TestOnlyMentionedVariablesAreInputs(t *testing.T) {
	tree := newTree(t, "requirements.txt=${INDEX_HOST}/x", "run.sh=$SEED", "lib/a.py=LR")
	names := newAccesses("requirements.txt", "lib/a.py").InputNames(tree)
	before, _ := Measure(tree, Options{}, names)
	for variable, want := range map[string]bool{"INDEX_HOST": true, "INDEX": false, "SEED": false, "LR": false} {
		after, _ := Measure(tree, Options{Variables: map[string]string{variable: "1"}}, names)
		if got := !maps.Equal(before, after); got != want {
			t.Errorf("after setting %s, the build inputs changed = %v, want %v", variable, got, want)
		}
	}
}

func TestParseUVRun(t *testing.T) {
	for args, want := range map[string]string{
		"run train.py --group wandb":                         "{[] false}",
		"run --frozen --extra gpu --group=a train.py":        "{[--extra=gpu --group=a] false}",
		"-q --color never run -p 3.12 --all-extras -m train": "{[--python=3.12 --all-extras] false}",
		"run --with rich --extra gpu -- x --extra cpu":       "{[--extra=gpu] false}",
		"run --future-switch --extra gpu x":                  "{[--extra=gpu] false}",
		"--directory sub run x":                              "{[] true}",
		"sync --extra gpu":                                   "{[] false}",
	} {
		if got := fmt.Sprint(ParseUVRun(strings.Fields(args))); got != want {
			t.Errorf("ParseUVRun(%s) = %s, want %s", args, got, want)
		}
	}
}
