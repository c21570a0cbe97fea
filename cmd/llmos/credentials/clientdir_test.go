package credentials

import (
	"path/filepath"
	"slices"
	"testing"
)

func TestCredentialBackupGetsUnusedName(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "llmos")
	for _, want := range []string{".c-1", ".c-1.2", ".c-1.3"} {
		if err := (&ClientConfig{ClusterID: "c-1"}).Write(dir); err != nil {
			t.Fatal(err)
		}
		backupDir, err := RenameToBackup(dir)
		if err != nil || backupDir != dir+want {
			t.Fatalf("RenameToBackup() = %s, %v; want %s", backupDir, err, dir+want)
		}
		if f, err := ReadClientConfig(backupDir); err != nil || f.ClusterID != "c-1" {
			t.Fatalf("ReadClientConfig() of the backup = %v, %v; want cluster c-1", f, err)
		}
	}
}

func TestServerDiscoveryKeepsExternalAddresses(t *testing.T) {
	f := &ClientConfig{Servers: []string{"public:1", "removed:1", "private:1"}, External: []string{"public:1"}}
	if got, want := f.WithAdvertised([]string{"private:2", "private:1"}), []string{"public:1", "private:1", "private:2"}; !slices.Equal(got, want) {
		t.Errorf("the addresses are %v, want %v", got, want)
	}
}
