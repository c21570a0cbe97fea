package setup

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestTargetsAreSplitIntoDestinationAndPort(t *testing.T) {
	for text, want := range map[string]string{
		"gpu-1": "gpu-1 ", "ssh://ann@gpu-1:22": "ann@gpu-1 22", "ann@corp.example@h": "ann@corp.example@h ", "fd00::1": "fd00::1 ", "ann@[fd00::1]:22": "ann@fd00::1 22",
		"-V": "", "ann@-V": "", "-l@h": "", "h:0": "", "h:ssh": "", "@h": "", "a b": "", "a,b": "", "gpu[1-3]": "", "": "",
	} {
		target, err := ParseTarget(text)
		if got := target.Destination + " " + target.Port; (err != nil) != (want == "") || err == nil && got != want {
			t.Errorf("ParseTarget(%q) = %q, %v; want %q", text, got, err, want)
		}
	}
}

func TestHostsFileHasCommentsAndAttributes(t *testing.T) {
	got, err := ParseHostsFile("# rack 7\n\n a\trole=server # control\nb address=10.0.0.2")
	if err != nil || len(got) != 2 || !got[0].ServerOnly || got[1].ServerOnly || got[1].Address.String() != "10.0.0.2" {
		t.Errorf("the hosts are %v, %v; want the server a, and b at 10.0.0.2", got, err)
	}
}

func TestReleaseDirectoryHasOneBinaryForEachArchitecture(t *testing.T) {
	elf := func(machine byte) []byte { return append([]byte("\x7fELF--------------"), machine, 0) }
	var archive bytes.Buffer
	zipped := gzip.NewWriter(&archive)
	w := tar.NewWriter(zipped)
	err := w.WriteHeader(&tar.Header{Name: "llmos-1.0.0-linux-arm64/bin/llmos", Size: 20})
	_, writeErr := w.Write(elf(183))
	dir := t.TempDir()
	if err := errors.Join(err, writeErr, w.Close(), zipped.Close(), os.Mkdir(filepath.Join(dir, "linux-amd64"), 0o700),
		os.WriteFile(filepath.Join(dir, "llmos-1.0.0-linux-arm64.tar.gz"), archive.Bytes(), 0o600),
		os.WriteFile(filepath.Join(dir, "linux-amd64", "llmos"), elf(62), 0o600),
		os.WriteFile(filepath.Join(dir, "llmos"), []byte("a client for macOS"), 0o600)); err != nil {
		t.Fatal(err)
	}
	if got, err := LoadBinaries([]string{dir}); err != nil || len(got) != 2 || got[0].arch != "amd64" || got[1].arch != "arm64" {
		t.Errorf("the binaries are %v, %v; want amd64 and arm64", got, err)
	}
}

func TestScriptArgumentsAndInputStayUnchanged(t *testing.T) {
	args := []string{"", "it's", `$(id) \n \c %s "`, "two\nlines", "*", "é"}
	line := strings.TrimSuffix(scriptLine(args), "\n") + `printf '%s|' "$@"; cat` + "\n"
	cmd := exec.Command("sh", "-c", readScript)
	cmd.Stdin = strings.NewReader(line + "\x00input")
	if got, err := cmd.CombinedOutput(); err != nil || string(got) != strings.Join(args, "|")+"|\x00input" {
		t.Errorf("the script printed %q, %v; want its arguments and its input", got, err)
	}
}
