package envbuild

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestConnectGivesCodeTheGeneratedFiles(t *testing.T) {
	base := writeFiles(t, layoutFile, `{"source_dir": "src-1", "subdir": "apps/a"}`,
		"generated/apps/a/pkg/ext.so", "built", "generated/apps/a/version.py", "built", "generated/libs/b/ext.so", "built")
	task := Task{Base: base, Writable: t.TempDir(), Code: writeFiles(t, "version.py", "uploaded"), Workspace: writeFiles(t, "libs/b/b.py", "uploaded"), Owner: Owner{-1, -1}}
	task.Workdir = task.Code
	if err := Connect(task); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{"apps/a/pkg/ext.so": "built", "apps/a/version.py": "built", "libs/b/ext.so": "built", "libs/b/b.py": "uploaded"} {
		if got, err := os.ReadFile(filepath.Join(task.Writable, "src-1", name)); string(got) != want {
			t.Errorf("the generated file %s contains %q (error %v), want %q", name, got, err, want)
		}
	}
}

func TestConnectStaysInsideItsDirectories(t *testing.T) {
	for name, layout := range map[string]string{
		"source directory in the parent": `{"source_dir": "src-/../../outside/x", "subdir": "a"}`,
		"subdirectory in the parent":     `{"source_dir": "src-1", "subdir": "../../outside/x"}`,
		"subdirectory behind a link":     `{"source_dir": "src-1", "subdir": "link/x"}`,
		"generated file behind a link":   `{"source_dir": "src-1"}`,
	} {
		dir := writeFiles(t, "base/"+layoutFile, layout, "base/generated/link/x", "", "outside/secret", "")
		at := func(name string) string { return filepath.Join(dir, name) }
		if err := errors.Join(os.Mkdir(at("upper"), 0o755), os.Mkdir(at("code"), 0o755), os.Mkdir(at("workspace"), 0o755),
			os.Symlink(at("outside"), at("code/link")), os.Symlink(at("outside"), at("workspace/link")), os.Symlink(at("outside"), at("base/generated/read"))); err != nil {
			t.Fatal(err)
		}
		err := Connect(Task{Base: at("base"), Writable: at("upper"), Code: at("code"), Workspace: at("workspace"), Workdir: at("code"), Owner: Owner{-1, -1}})
		copied, _ := os.Lstat(at("code/read"))
		if entries, _ := os.ReadDir(at("outside")); len(entries) != 1 || copied != nil && copied.IsDir() {
			t.Errorf("%s: Connect() returned %v, the outside directory has %v and its copy is %v; want it unchanged and not copied",
				name, err, entries, copied)
		}
	}
}
