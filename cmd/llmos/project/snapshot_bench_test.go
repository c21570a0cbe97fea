package project

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// BenchmarkList lists a project with 5,000 files, outside and inside a git repository.
func BenchmarkList(b *testing.B) {
	dir := b.TempDir()
	files := map[string]string{".gitignore": strings.Repeat("*.py[cod]\nbuild/\n/dist\ndocs/_build/\n.coverage\n", 20)}
	for i := range 5000 {
		extension := ".py"
		if i%20 == 0 {
			extension = ".json"
		}
		files[fmt.Sprintf("pkg%d/module%d%s", i/50, i, extension)] = strings.Repeat("x = 1\n", 1+i%1000)
	}
	for name, content := range files {
		file := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			b.Fatal(err)
		}
		if err := os.WriteFile(file, []byte(content), 0o644); err != nil {
			b.Fatal(err)
		}
	}
	list := func(b *testing.B) {
		for b.Loop() {
			if _, err := List(b.Context(), dir, Options{MaxBytes: DefaultMaxBytes}); err != nil {
				b.Fatal(err)
			}
		}
	}
	b.Run("directory", list)
	for _, args := range [][]string{{"init"}, {"add", "."}} {
		if _, err := Git(b.Context(), dir, args...); err != nil {
			b.Skip(err)
		}
	}
	b.Run("repository", list)
}
