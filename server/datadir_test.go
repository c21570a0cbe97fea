package server

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/datadir"
)

func newTestConfig(dir string) Config {
	cfg := DefaultConfig()
	cfg.DataDir, cfg.Listen = dir, "127.0.0.1:0"
	return cfg
}

func bootstrapDataDir(t *testing.T) Config {
	t.Helper()
	cfg := newTestConfig(filepath.Join(t.TempDir(), "data"))
	cfg.Bootstrap = true
	h, err := openDataDir(context.Background(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	if err := h.Close(); err != nil {
		t.Fatal(err)
	}
	return cfg
}

func writeDataFile(t *testing.T, cfg Config, name, text string) {
	t.Helper()
	if err := os.MkdirAll(cfg.DataDir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(cfg.DataDir, name), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestServerRejectsUnusableDataDirectories(t *testing.T) {
	for _, row := range []struct {
		name      string
		prepare   func(t *testing.T) Config
		wantError string
	}{
		{"empty without a word", func(t *testing.T) Config { return newTestConfig(t.TempDir()) }, "--bootstrap"},
		{"an agent's", func(t *testing.T) Config {
			cfg := newTestConfig(t.TempDir())
			writeDataFile(t, cfg, datadir.IdentityFile, `{"cluster_id":"c-1","member_id":"n-1","role":"agent"}`)
			return cfg
		}, "belongs to agent n-1 of cluster c-1"},
		{"broken identity", func(t *testing.T) Config {
			cfg := newTestConfig(t.TempDir())
			writeDataFile(t, cfg, datadir.IdentityFile, `{"cluster_id":`)
			return cfg
		}, "identity.json"},
		{"raft without an identity", func(t *testing.T) Config {
			cfg := newTestConfig(t.TempDir())
			cfg.Bootstrap = true
			if err := os.Mkdir(filepath.Join(cfg.DataDir, "raft"), 0o700); err != nil {
				t.Fatal(err)
			}
			return cfg
		}, "identity.json is missing"},
		{"another cluster's", func(t *testing.T) Config {
			cfg, other := bootstrapDataDir(t), bootstrapDataDir(t)
			h, err := openDataDir(context.Background(), other)
			if err != nil {
				t.Fatal(err)
			}
			defer h.Close()
			token, _, err := h.keys.NewJoinToken(pb.MemberRole_MEMBER_ROLE_SERVER, 0, h.creds.NotBefore())
			if err != nil {
				t.Fatal(err)
			}
			cfg.Bootstrap, cfg.Token = false, token.String()
			return cfg
		}, "but the join token is for cluster"},
		{"a file", func(t *testing.T) Config {
			path := filepath.Join(t.TempDir(), "file")
			if err := os.WriteFile(path, nil, 0o600); err != nil {
				t.Fatal(err)
			}
			return newTestConfig(path)
		}, "is not a directory"},
		{"a lost secret", func(t *testing.T) Config {
			cfg := bootstrapDataDir(t)
			writeDataFile(t, cfg, taskSecretFile, "short")
			return cfg
		}, "task.secret"},
		{"another's certificate", func(t *testing.T) Config {
			cfg, other := bootstrapDataDir(t), bootstrapDataDir(t)
			id, err := os.ReadFile(filepath.Join(other.DataDir, datadir.IdentityFile))
			if err != nil {
				t.Fatal(err)
			}
			writeDataFile(t, cfg, datadir.IdentityFile, string(id))
			return cfg
		}, "its certificate is for"},
	} {
		t.Run(row.name, func(t *testing.T) {
			h, err := openDataDir(context.Background(), row.prepare(t))
			if err == nil {
				h.Close()
				t.Fatal("openDataDir() succeeded on an unusable directory, want an error")
			}
			f := fault.From(err)
			if !strings.Contains(f.Error(), row.wantError) || f.Fault.Hint == "" || strings.Contains(f.Error(), "\n") {
				t.Errorf("openDataDir() returned %q, want a one-line error that contains %q and has a hint", f.Error(), row.wantError)
			}
		})
	}
}

func TestUnwritableDataDirReturnsClearError(t *testing.T) {
	if os.Getuid() == 0 {
		// Root can write anywhere, so check only the wording of the error.
		f := fault.From(datadir.UnusableError("/data", os.ErrPermission))
		if !strings.Contains(f.Error(), "/data is not writable") || f.Fault.Hint == "" {
			t.Errorf("UnusableError() = %q, want \"/data is not writable\" and a hint", f.Error())
		}
		return
	}
	dir := t.TempDir()
	if err := os.Chmod(dir, 0o500); err != nil {
		t.Fatal(err)
	}
	if _, err := openDataDir(context.Background(), newTestConfig(dir)); err == nil || !strings.Contains(err.Error(), "not writable") {
		t.Errorf("openDataDir() on a read-only directory returned %v, want a \"not writable\" error", err)
	}
}

func TestDataDirIsLockedAgainstSecondServer(t *testing.T) {
	cfg := bootstrapDataDir(t)
	h, err := openDataDir(context.Background(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := openDataDir(context.Background(), cfg); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_CONFLICT || !strings.Contains(err.Error(), "another llmos process is using data directory") {
		t.Errorf("openDataDir() on a locked directory returned %v, want a CONFLICT error about another llmos process", err)
	}
	first := h.id
	if err := h.Close(); err != nil {
		t.Fatal(err)
	}
	h, err = openDataDir(context.Background(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer h.Close()
	if h.id != first {
		t.Errorf("identity after a second bootstrap = %+v, want the original %+v", h.id, first)
	}
}

func TestClientCredentialsAreWrittenButNotOverwritten(t *testing.T) {
	cfg, other := bootstrapDataDir(t), bootstrapDataDir(t)
	dir := filepath.Join(t.TempDir(), "client")
	h, err := openDataDir(context.Background(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer h.Close()
	for _, addr := range []string{"127.0.0.1:1", "127.0.0.1:1", "127.0.0.1:2"} {
		if err := h.writeAdminClientConfig(dir, addr); err != nil {
			t.Fatal(err)
		}
	}
	var existing clientConfig
	if _, err := datadir.ReadJSON(filepath.Join(dir, clientConfigFile), &existing); err != nil {
		t.Fatal(err)
	}
	if existing.ClusterID != h.id.ClusterID || strings.Join(existing.Servers, " ") != "127.0.0.1:2 127.0.0.1:1" {
		t.Errorf("client configuration = %+v, want cluster %s and the servers 127.0.0.1:2 and 127.0.0.1:1", existing, h.id.ClusterID)
	}
	for name, secret := range map[string]bool{"tls/node.key": true, "client.json": true} {
		info, err := os.Stat(filepath.Join(dir, name))
		if err != nil || (secret && info.Mode().Perm()&0o077 != 0) {
			t.Errorf("Stat(%s) = %v, %v, want a file that only its owner can access", name, info, err)
		}
	}
	otherCluster, err := openDataDir(context.Background(), other)
	if err != nil {
		t.Fatal(err)
	}
	defer otherCluster.Close()
	if err := otherCluster.writeAdminClientConfig(dir, "127.0.0.1:3"); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_CONFLICT {
		t.Errorf("writeAdminClientConfig() over another cluster's credentials returned %v, want a CONFLICT error", err)
	}
}

func TestInvalidConfigErrorNamesField(t *testing.T) {
	for field, change := range map[string]func(*Config){
		"data-dir": func(c *Config) { c.DataDir = "" },
		"listen":   func(c *Config) { c.Listen = "7300" },
		"join":     func(c *Config) { c.Join = []string{"host"} },
		"timing":   func(c *Config) { c.Timing.LeaderLease = c.Timing.HeartbeatTimeout * 2 },
		"":         func(c *Config) { c.Bootstrap, c.Token = true, "t" },
	} {
		cfg := newTestConfig(t.TempDir())
		if err := cfg.Validate(); err != nil {
			t.Fatal(err)
		}
		change(&cfg)
		if f := fault.From(cfg.Validate()); f == nil || f.Fault.Field != field {
			t.Errorf("Validate() = %v, want an error for field %q", f, field)
		}
	}
	for _, timing := range []Timing{lanTiming(), FastTiming()} {
		if err := timing.validate(); err != nil {
			t.Error(err)
		}
	}
}

func TestNewClusterElectsItsLeaderWithoutATimeout(t *testing.T) {
	cfg := newTestConfig(filepath.Join(t.TempDir(), "data"))
	cfg.Bootstrap = true
	cfg.Timing.HeartbeatTimeout = time.Hour
	cfg.Timing.ElectionTimeout = time.Hour
	s := startServer(t, cfg)
	mustPropose(t, s, submitJobCommand("first"))
}
