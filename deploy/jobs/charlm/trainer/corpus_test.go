package trainer

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func writeCorpusFile(t *testing.T, dir, name, text string) {
	t.Helper()
	path := filepath.Join(dir, name)
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}

func TestLoadCorpusReadsMarkdownAndGoComments(t *testing.T) {
	dir := t.TempDir()
	long := strings.Repeat("The quick brown fox. ", minCorpusSymbols/20)
	writeCorpusFile(t, dir, "a.md", "# Title\n\n\n\nIt\u2019s \u201cprose\u201d\n"+long)
	writeCorpusFile(t, dir, "b/b.go", "package b\n\n// B is documented.\nfunc B() {\n\tx := 1 // not this\n\t// but this\n}\n//go:build no\n")
	writeCorpusFile(t, dir, "b/b.pb.go", "// generated\n")
	writeCorpusFile(t, dir, "b/c.txt", "not read")
	writeCorpusFile(t, dir, "bin/d.md", "not read")
	writeCorpusFile(t, dir, ".git/e.md", "not read")
	c, err := LoadCorpus([]string{dir})
	if err != nil {
		t.Fatal(err)
	}
	text := decodeSymbols(c.Text)
	if !strings.HasPrefix(text, "# Title\n\nIt's \"prose\"\nThe quick") || !strings.HasSuffix(text, "B is documented.\n\nbut this\n\n\n") && !strings.HasSuffix(text, "B is documented.\n\nbut this\n\n") {
		t.Errorf("corpus text = %.60q ... %q, want the Markdown text followed by the Go comments", text, text[len(text)-60:])
	}
	if c.Files != 2 || strings.Contains(text, "not read") || strings.Contains(text, "generated") || strings.Contains(text, "go:build") {
		t.Errorf("the corpus has %d files, want 2 files and no text from skipped files", c.Files)
	}
	again, err := LoadCorpus([]string{filepath.Join(dir, "b"), filepath.Join(dir, "*.md")})
	if err != nil || again.Digest() != c.Digest() {
		t.Errorf("LoadCorpus() with the files in another order = %v, %v; want the same digest", again, err)
	}
	named, err := LoadCorpus([]string{filepath.Join(dir, "a.md"), filepath.Join(dir, "b", "c.txt")})
	if err != nil || !strings.Contains(decodeSymbols(named.Text), "not read") {
		t.Errorf("LoadCorpus() omitted the explicitly named file c.txt; err = %v", err)
	}
}

func TestLoadCorpusRejectsShortOrMissingInput(t *testing.T) {
	dir := t.TempDir()
	writeCorpusFile(t, dir, "a.md", "too short")
	for source, want := range map[string]string{
		dir:                      "the corpus has 10 characters in 1 files, but training requires at least 20480 characters",
		filepath.Join(dir, "no"): "file does not exist",
	} {
		if _, err := LoadCorpus([]string{source}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("LoadCorpus(%s) returned %v, want an error that contains %q", source, err, want)
		}
	}
}

func TestTrainingSamplesDependOnlyOnSeedAndStep(t *testing.T) {
	c := &Corpus{Text: slices.Repeat(encodeSymbols("abcdefghij klmnop\nqrstuvw. "), 4000)}
	starts := map[string]int{}
	for step := range 40 {
		for i := range 50 {
			window, next := c.TrainingSample(1, step, i, 16)
			again, same := c.TrainingSample(1, step, i, 16)
			if &window[0] != &again[0] || next != same {
				t.Fatal("TrainingSample() returned different samples for the same arguments")
			}
			at := cap(c.Text) - cap(window) + len(window) // the window is a subslice of Text, so this is its end offset
			if isHeldOut(at) {
				t.Fatalf("sample %d of step %d is in the held-out text, want training text", i, step)
			}
			starts[string(rune(at))]++
		}
	}
	if len(starts) < 1900 {
		t.Errorf("2000 samples came from %d distinct positions, want at least 1900", len(starts))
	}
	window, _ := c.HeldOutSample(1, 3, 16)
	if at := cap(c.Text) - cap(window) + len(window); !isHeldOut(at) {
		t.Errorf("HeldOutSample() returned position %d in the training text, want held-out text", at)
	}
}
