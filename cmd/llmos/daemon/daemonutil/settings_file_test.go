package daemonutil

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"llmos/cmd/llmos/daemon/daemonconfig"
)

// simulateAgentStart simulates one start of an agent whose data directory is under root. It returns
// the effective --name setting and the log output or error message.
func simulateAgentStart(t *testing.T, root string, args ...string) (name, said string) {
	t.Helper()
	f := pflag.NewFlagSet("agent", pflag.ContinueOnError)
	f.String("name", "host", "")
	f.String("config", "", "")
	save := f.Bool("save", false, "")
	daemonconfig.MarkActionFlags(f, "config", "save")
	if err := f.Parse(args); err != nil {
		t.Fatal(err)
	}
	named, _ := f.GetString("config")
	file, err := LoadSettings(t.Context(), f, SettingsOptions{Kind: "agent", ConfigPath: named, Save: *save, SystemConfigDir: filepath.Join(root, "etc"),
		DataDir: func() (string, error) { return filepath.Join(root, "data"), nil }})
	if err != nil {
		return "", strings.ReplaceAll(err.Error(), root, "")
	}
	var log bytes.Buffer
	file.PersistFlags(*save, slog.New(slog.NewTextHandler(&log, nil)))
	name, _ = f.GetString("name")
	return name, log.String()
}

// TestSettingsPersistAcrossDaemonRestarts starts a daemon repeatedly on one data directory with
// different flags and settings files.
func TestSettingsPersistAcrossDaemonRestarts(t *testing.T) {
	root := t.TempDir()
	for _, dir := range []string{"data", "etc"} {
		if err := os.Mkdir(filepath.Join(root, dir), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	write := func(name, text string) {
		if err := os.WriteFile(filepath.Join(root, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	other := filepath.Join(root, "other.yaml")
	for _, c := range []struct {
		do         func()
		args       []string
		name, said string // said is a substring of the output; empty means no output
	}{
		{nil, nil, "host", ""}, // The agent starts without flags on a data directory from an older release.
		{nil, []string{"--name", "one"}, "one", "saved flags to the settings file for later starts"},
		{nil, nil, "one", ""},
		{nil, []string{"--name", "one"}, "one", ""},
		{nil, []string{"--name", "two"}, "two", "name=two (settings file: one)"},
		{nil, nil, "one", ""},
		{nil, []string{"--name", "two", "--save"}, "two", "saved flags to the settings file"},
		{nil, nil, "two", ""},
		{func() { write("etc/agent.yaml", "name: site") }, nil, "site", ""},
		{nil, []string{"--name", "three"}, "three", "name=three (settings file: site)"},
		{nil, []string{"--name", "three", "--save"}, "", "--save would have no effect: it writes to /data/config.yaml, but /etc/agent.yaml is used instead of that file (hint: add the settings to /etc/agent.yaml manually)"},
		{nil, []string{"--config", other}, "", "no such file or directory (hint: choose another file with --config)"},
		{func() { write("other.yaml", "name: other") }, []string{"--config", other}, "other", ""},
		{func() { write("other.yaml", "nome: other") }, []string{"--config", other}, "", `/other.yaml:1: unknown setting "nome" (hint: did you mean name?)`},
	} {
		if c.do != nil {
			c.do()
		}
		name, said := simulateAgentStart(t, root, c.args...)
		if name != c.name || !strings.Contains(said, c.said) || c.said == "" && said != "" {
			t.Errorf("starting with %v used the name %q and printed %q, want %q and %q", c.args, name, said, c.name, c.said)
		}
	}
}
