//go:build linux

package slurmcluster

import (
	"io"
	"os"
	"testing"

	"llmos/agent"
	"llmos/cmd/llmos/cmdutil"
)

func TestSlurmAgentOffersOnlyListedGPUs(t *testing.T) {
	const cuda, rocr = "CUDA_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES"
	for _, listed := range []string{cuda, rocr, "ZE_AFFINITY_MASK"} {
		t.Run(listed, func(t *testing.T) {
			t.Setenv(cuda, "unchanged")
			t.Setenv(rocr, "unchanged")
			env := map[string]string{"SLURM_CPUS_ON_NODE": "1", "SLURM_GPUS_ON_NODE": "1", listed: "2"}
			cmds := &Commands{Process: cmdutil.Process{
				MessageErrOut: io.Discard,
				Getenv:        func(name string) string { return env[name] },
			}}
			cfg := agent.Config{Devices: "none"}
			if _, err := cmds.applyGrant(&cfg); err != nil {
				t.Fatal(err)
			}
			if listed != cuda && listed != rocr {
				if cfg.Devices != "none" {
					t.Errorf("Devices = %q, want none", cfg.Devices)
				}
				return
			}
			if cfg.Devices != "" {
				t.Errorf("Devices = %q, want the host's devices", cfg.Devices)
			}
			for _, name := range []string{cuda, rocr} {
				if got := os.Getenv(name); got != env[name] {
					t.Errorf("%s = %q, want %q", name, got, env[name])
				}
			}
		})
	}
}
