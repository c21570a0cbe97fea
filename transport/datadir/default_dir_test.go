//go:build linux

package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestHostsThatShareAHomeDirectoryGetTheirOwnDataDirectories(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "agent")
	check := func(here Location, want string) {
		t.Helper()
		if got := sharedDirForHost(dir, here); got != want {
			t.Errorf("sharedDirForHost() on %+v = %s, want %s", here, got, want)
		}
	}
	check(Location{Host: "gpu-1"}, dir+"-gpu-1")
	if err := errors.Join(os.Mkdir(dir, 0o700), os.WriteFile(filepath.Join(dir, IdentityFile), nil, 0o600),
		os.WriteFile(filepath.Join(dir, LocationFile), []byte(`{"host": "gpu-1", "product_id": "p1"}`), 0o600)); err != nil {
		t.Fatal(err)
	}
	check(Location{Host: "gpu-1"}, dir)
	check(Location{Host: "renamed", ProductID: "p1"}, dir)
	check(Location{Host: "gpu-2", ProductID: "p2"}, dir+"-gpu-2")
}
