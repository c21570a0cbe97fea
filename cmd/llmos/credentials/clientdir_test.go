package credentials

import (
	"path/filepath"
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
