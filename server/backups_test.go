package server

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"llmos/test/harness/wait"
)

func TestRestartedServerWritesOverdueBackup(t *testing.T) {
	s := startSingleServer(t)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	cfg := s.cfg
	dir := filepath.Join(cfg.DataDir, "backups")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "at-2020-01-01T00-00-00Z.llmos-backup"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	s = startServer(t, cfg)
	wait.For(t, "a new backup", func() bool { return time.Since(s.backups.LastBackupTime()) < time.Hour })
}
