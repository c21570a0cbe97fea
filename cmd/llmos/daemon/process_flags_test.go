//go:build linux

package daemon

import (
	"io"
	"path/filepath"
	"testing"

	"llmos/cmd/llmos/cmdutil"
)

func TestFlagsBuildServerAndAgentConfigs(t *testing.T) {
	c := &Commands{Process: cmdutil.Process{
		ErrOut:  io.Discard,
		Getenv:  func(string) string { return "" },
		Version: func() string { return "test" },
		AbsPath: func(path string) (string, error) {
			if path == "" || filepath.IsAbs(path) {
				return path, nil
			}
			return filepath.Join("/here", path), nil
		},
	}}
	s := &serverFlags{processFlags: processFlags{dataDir: "s", listen: "127.0.0.1:1", join: []string{"h:1"}, token: "t", name: "n", logFormat: "json", logLevel: "warn"},
		clientDir: "/c", timing: "fast", snapshotThreshold: 9}
	cfg, err := c.serverConfig(s)
	if err != nil || cfg.DataDir != "/here/s" || cfg.ClientDir != "/c" || cfg.Timing.SnapshotThreshold != 9 || !cfg.Timing.FastGossip || cfg.Token != "t" || cfg.Validate() != nil {
		t.Errorf("serverConfig() = %+v, %v (Validate: %v); want a valid config with the values of the flags", cfg, err, cfg.Validate())
	}
	g := &agentFlags{processFlags: processFlags{dataDir: "/a", listen: ":1", logFormat: "text", logLevel: "info"}, portRange: "100-200",
		labels: []string{"zone=a=b"}, cpu: "1.5", memory: "2Gi", timing: "lan", devices: "none", noGossip: true}
	got, err := c.agentConfig(t.Context(), g)
	if err != nil || got.PortMin != 100 || got.PortMax != 200 || got.Labels["zone"] != "a=b" || got.CPUMilli != 1500 || got.MemoryBytes != 2<<30 || got.Gossip || got.Validate() != nil {
		t.Errorf("agentConfig() = %+v, %v (Validate: %v); want a valid config with the values of the flags", got, err, got.Validate())
	}
}
