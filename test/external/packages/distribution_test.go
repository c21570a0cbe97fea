package packages

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/harness/rig"
	"llmos/test/manual"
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

const importingProgram = `package main

import (
	"fmt"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
)

func main() { fmt.Println("finished:", client.Finished(pb.JobState_JOB_STATE_FAILED)) }
`

func TestAnotherModuleImportsPublicPackagesAsDocumented(t *testing.T) {
	if os.Getenv("LLMOS_TEST_PACKAGES") == "" {
		t.Skip("the test downloads modules; run make e2e-packages")
	}
	root, err := rig.Root()
	if err != nil {
		t.Fatal(err)
	}
	guide, err := manual.Read("CONTRIBUTING.md")
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("LLMOS_CLONE", root)
	t.Chdir(t.TempDir())
	if err := os.WriteFile("main.go", []byte(importingProgram), 0o644); err != nil {
		t.Fatal(err)
	}
	mustRunCommand(t, "go", "mod", "init", "example.test/tool")
	for _, block := range guide.Blocks {
		if block.Attributes["test"] == "import" {
			mustRunCommand(t, "sh", "-euc", block.Text)
		}
	}
	if out := mustRunCommand(t, "go", "run", "."); !strings.Contains(out, "finished: true") {
		t.Errorf("the program printed %q, want %q", out, "finished: true")
	}
}
