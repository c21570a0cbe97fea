package packages

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestPackagesHaveNoticesForEveryLinkedModule(t *testing.T) {
	dir := t.TempDir()
	mustRunCommand(t, "dpkg-deb", "-x", findPackage(t, "llmos_*_amd64.deb"), dir)
	notices := mustRunCommand(t, "cat", dir+"/usr/lib/llmos/THIRD_PARTY_NOTICES")
	wanted := []string{"Mozilla Public License, version 2.0", "SIL OPEN FONT LICENSE", "preact"}
	for line := range strings.Lines(mustRunCommand(t, "go", "version", "-m", dir+"/usr/bin/llmos")) {
		if fields := strings.Fields(line); len(fields) >= 3 && fields[0] == "dep" {
			wanted = append(wanted, fields[1]+"@"+fields[2])
		}
	}
	for _, want := range wanted {
		if !strings.Contains(notices, want) {
			t.Errorf("THIRD_PARTY_NOTICES does not contain %q", want)
		}
	}
	for kind, listing := range map[string]string{
		"wheel":   mustRunCommand(t, "python3", "-m", "zipfile", "-l", findPackage(t, "llmos-*x86_64.whl")),
		"archive": mustRunCommand(t, "tar", "-tf", findPackage(t, "llmos-*-linux-amd64.tar.gz")),
	} {
		if !strings.Contains(listing, "/THIRD_PARTY_NOTICES") {
			t.Errorf("the %s has no file THIRD_PARTY_NOTICES", kind)
		}
	}
}

func TestChecksumsCoverEveryPackage(t *testing.T) {
	t.Chdir(filepath.Dir(findPackage(t, "SHA256SUMS")))
	files, err := os.ReadDir(".")
	if err != nil {
		t.Fatal(err)
	}
	out := mustRunCommand(t, "sha256sum", "--check", "SHA256SUMS")
	if got, want := strings.Count(out, ": OK"), len(files)-1; got != want {
		t.Errorf("sha256sum verified %d files, want %d:\n%s", got, want, out)
	}
}
