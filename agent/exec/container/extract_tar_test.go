package container

import (
	"archive/tar"
	"bytes"
	"os"
	"path/filepath"
	"testing"
	"time"
)

func buildTarArchive(t *testing.T, headers ...tar.Header) *bytes.Buffer {
	t.Helper()
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, h := range headers {
		text := h.PAXRecords["LLMOS.text"]
		h.PAXRecords, h.Size, h.ModTime = nil, int64(len(text)), time.Unix(1000, 0)
		if err := w.WriteHeader(&h); err != nil {
			t.Fatal(err)
		}
		if _, err := w.Write([]byte(text)); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return &b
}

func tarFileHeader(name, text string) tar.Header {
	return tar.Header{Name: name, Typeflag: tar.TypeReg, Mode: 0o640, PAXRecords: map[string]string{"LLMOS.text": text}}
}

// TestTarExtractionPreservesFilesAndMetadata checks that an extracted directory keeps its files,
// modes, timestamps and links, under the path that the job specified.
func TestTarExtractionPreservesFilesAndMetadata(t *testing.T) {
	dir := t.TempDir()
	root, err := os.OpenRoot(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	b := buildTarArchive(t, tar.Header{Name: "out/", Typeflag: tar.TypeDir, Mode: 0o755}, tarFileHeader("out/model.bin", "weights"),
		tar.Header{Name: "out/best.bin", Typeflag: tar.TypeLink, Linkname: "out/model.bin"}, tar.Header{Name: "out/last", Typeflag: tar.TypeSymlink, Linkname: "model.bin"},
		tar.Header{Name: "out/pipe", Typeflag: tar.TypeFifo})
	if err := ExtractTar(b, root, "runs/out", -1, -1); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"model.bin", "best.bin", "last"} {
		if data, err := os.ReadFile(filepath.Join(dir, "runs/out", name)); string(data) != "weights" {
			t.Errorf("the extracted %s contains %q (error %v), want \"weights\"", name, data, err)
		}
	}
	info, err := os.Stat(filepath.Join(dir, "runs/out/model.bin"))
	if err != nil || info.Mode() != 0o640 || !info.ModTime().Equal(time.Unix(1000, 0)) {
		t.Errorf("Stat() of the extracted model.bin = %v, %v; want mode 0640 and the archive's modification time", info, err)
	}
	if err := ExtractTar(buildTarArchive(t, tarFileHeader("one.txt", "x")), root, "one.txt", -1, -1); err != nil {
		t.Error(err)
	}
	if data, err := os.ReadFile(filepath.Join(dir, "one.txt")); string(data) != "x" {
		t.Errorf("the extracted one.txt contains %q (error %v), want \"x\"", data, err)
	}
}

// TestTarExtractionCannotEscapeDestination checks that extraction never writes outside the
// destination, either through a symlink or through a path with "..".
func TestTarExtractionCannotEscapeDestination(t *testing.T) {
	outside := t.TempDir()
	for _, b := range []*bytes.Buffer{
		buildTarArchive(t, tar.Header{Name: "out/", Typeflag: tar.TypeDir, Mode: 0o755}, tar.Header{Name: "out/a", Typeflag: tar.TypeSymlink, Linkname: outside}, tarFileHeader("out/a/x", "bad")),
		buildTarArchive(t, tar.Header{Name: "out", Typeflag: tar.TypeSymlink, Linkname: outside}, tarFileHeader("out/x", "bad")),
		buildTarArchive(t, tarFileHeader("out", "fine"), tarFileHeader("../../x", "bad")),
	} {
		root, err := os.OpenRoot(t.TempDir())
		if err != nil {
			t.Fatal(err)
		}
		if err := ExtractTar(b, root, "out", -1, -1); err == nil {
			t.Error("ExtractTar() accepted an entry outside the destination, want an error")
		}
		root.Close()
		if left, _ := os.ReadDir(outside); len(left) > 0 {
			t.Fatalf("ExtractTar() created %v outside the destination, want nothing", left)
		}
	}
}
