package device

import (
	"context"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
)

func TestSimulatedProberReportsConfiguredUsage(t *testing.T) {
	dir := t.TempDir()
	path, pid := filepath.Join(dir, "devices.yaml"), filepath.Join(dir, "pid")
	write := func(name, text string) {
		t.Helper()
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write(path, "devices:\n  - {model: H100-80GB, count: 2, island: left, numa_node: 1}\n  - {model: A100-80GB, id: s, mig: 1G.10gb, parent: g, percent: 30}\n"+
		"uses:\n  - {device: s, pid: 7, memory_mb: 100}\n  - {device: n-1-g0, pid_file: "+pid+", memory_mb: 2048}\n")
	p, err := NewSimulatedProber(path, "n-1")
	if err != nil {
		t.Fatal(err)
	}
	devices := mustProbe(t, p)
	if d := devices[1]; d.Island != "left" || d.NumaNode != 1 || d.MemoryBytes != 80<<30 {
		t.Errorf("device 1 is %v, want island left, NUMA node 1 and 80 GiB", d)
	}
	if d := devices[2]; d.MigProfile != "1g.10gb" || d.Parent != "g" || d.MemoryBytes != 10<<30 || d.Model != "A100-80GB" {
		t.Errorf("device 2 is %v, want a 1g.10gb MIG slice of the A100-80GB g", d)
	}
	readUsage := func() Usage {
		t.Helper()
		u, err := CollectUsage(context.Background(), []Prober{staticProber{}, p})
		if err != nil {
			t.Fatal(err)
		}
		return u
	}
	if u := readUsage(); len(u.Processes) != 1 || u.Processes[0] != (ProcessUsage{"s", 7, 100 << 20}) || len(u.Metrics) != 1 || u.Metrics["s"].UtilizationPercent != 30 {
		t.Errorf("the simulated usage is %v, want process 7 with 100 MiB and utilization 30 on device s", u)
	}
	write(pid, strconv.Itoa(os.Getpid())+"\n")
	if u := readUsage(); len(u.Processes) != 2 || u.Processes[1] != (ProcessUsage{"n-1-g0", os.Getpid(), 2 << 30}) {
		t.Errorf("the simulated usage is %v, want the test process as a second user, with 2 GiB on n-1-g0", u)
	}
	write(pid, "many\n")
	if u, err := CollectUsage(context.Background(), []Prober{p}); err == nil || u.Processes != nil {
		t.Errorf("CollectUsage() with a malformed PID file = %v, %v; want an error and no processes", u, err)
	}
}

func TestSimulatedProberRejectsInvalidUsageConfig(t *testing.T) {
	path := filepath.Join(t.TempDir(), "devices.yaml")
	for text, want := range map[string]string{
		"devices: [{model: L4-24GB, mig: 9x}]":                                                    `devices[0].mig: "9x" is not a MIG profile such as 1g.10gb`,
		"devices: [{model: L4-24GB, percent: 101}]":                                               "devices[0].percent: invalid utilization 101%: must be from 0 to 100",
		"devices: [{model: L4-24GB, id: a}]\nuses: [{device: b, pid: 1}]":                         `uses[0].device: no device has the ID "b"`,
		"devices: [{model: L4-24GB, id: a}]\nuses: [{device: a}]":                                 "uses[0].pid: each entry of uses must set either",
		"devices: [{model: L4-24GB, id: a}]\nuses: [{device: a, pid: 1, pid_file: /x}]":           "uses[0].pid: each entry of uses must set either",
		"devices: [{model: L4-24GB, id: a}]\nuses: [{device: a, pid_file: x}]":                    `uses[0].pid_file: "x" is not an absolute path`,
		"devices: [{model: L4-24GB, id: a}]\nuses: [{device: a, pid: 1, memory_mb: -1}]":          "uses[0].memory_mb: invalid memory size -1 MiB: must be from 0 to 4194304",
		"devices: [{model: L4-24GB, id: a}]\nuses: [{device: a, pid: 99999999999, memory_mb: 1}]": "uses[0].pid: each entry of uses must set either",
	} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := NewSimulatedProber(path, "n-1"); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("NewSimulatedProber() for the file %q returned %v, want an error that contains %q", text, err, want)
		}
	}
}
