package cli

import "testing"

func TestFlagsBuildServerAndAgentConfigs(t *testing.T) {
	a, _, _ := newTestApp()
	s := &serverFlags{processFlags: processFlags{dataDir: "s", listen: "127.0.0.1:1", join: []string{"h:1"}, token: "t", name: "n", logFormat: "json", logLevel: "warn"},
		clientDir: "/c", timing: "fast", snapshotThreshold: 9}
	cfg, err := a.serverConfig(s)
	if err != nil || cfg.DataDir != "/here/s" || cfg.ClientDir != "/c" || cfg.Timing.SnapshotThreshold != 9 || !cfg.Timing.FastGossip || cfg.Token != "t" || cfg.Validate() != nil {
		t.Errorf("serverConfig() = %+v, %v (Validate: %v); want a valid config with the values of the flags", cfg, err, cfg.Validate())
	}
	g := &agentFlags{processFlags: processFlags{dataDir: "/a", listen: ":1", logFormat: "text", logLevel: "info"}, portRange: "100-200",
		labels: []string{"zone=a=b"}, cpu: "1.5", memory: "2Gi", timing: "lan", devices: "none", noGossip: true}
	got, err := a.agentConfig(t.Context(), g)
	if err != nil || got.PortMin != 100 || got.PortMax != 200 || got.Labels["zone"] != "a=b" || got.CPUMilli != 1500 || got.MemoryBytes != 2<<30 || got.Gossip || got.Validate() != nil {
		t.Errorf("agentConfig() = %+v, %v (Validate: %v); want a valid config with the values of the flags", got, err, got.Validate())
	}
}

// TestFlagsOverrideEnvironmentVariables checks the order of precedence: flags, then environment
// variables, then defaults.
func TestFlagsOverrideEnvironmentVariables(t *testing.T) {
	a, _, _ := newTestApp()
	a.lookupEnv = func(name string) (string, bool) { return "10.0.0.1:7300,10.0.0.2:7300", name == "LLMOS_JOIN" }
	for _, args := range [][]string{nil, {"--join", "h:1"}} {
		cmd := a.agentCommand()
		if err := cmd.ParseFlags(args); err != nil {
			t.Fatal(err)
		}
		if err := a.applyEnvToFlags(cmd); err != nil {
			t.Fatal(err)
		}
		got, _ := cmd.Flags().GetStringSlice("join")
		if want := 2 - len(args)/2; len(got) != want {
			t.Errorf("the arguments %v selected the servers %v, want %d servers", args, got, want)
		}
	}
	a.lookupEnv = func(name string) (string, bool) { return "soon", name == "LLMOS_PORT_RANGE" || name == "LLMOS_SERVER" }
	if cmd := a.psCommand(); a.applyEnvToFlags(cmd) != nil {
		t.Error("applyEnvToFlags() rejected the server addresses in the environment, want success")
	}
}
