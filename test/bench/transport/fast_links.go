package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"llmos/test/bench/stats"
	"llmos/test/harness/rig"
)

const (
	// A virtual machine returns free pages to its host. With a larger file, the cost of getting them
	// back varies so much that it hides the differences.
	unlimitedLinkMiB = 256
	flowLinkMiB      = 1024
	flowMbit         = 400
)

// program is a transfer method of one build of this benchmark.
type program struct{ label, path, kind string }

// source is a running server of a program.
type source struct {
	cmd        *exec.Cmd
	addr, file string
}

// transferCost is the cost of one transfer.
type transferCost struct {
	Seconds    float64 `json:"s"`
	CPUSeconds float64 `json:"cpu_s"` // sum of both ends; per GiB in the report
}

// buildBase builds this benchmark at a commit and returns the path of the binary, or "" if commit
// is empty.
func buildBase(ctx context.Context, commit string) (string, error) {
	if commit == "" {
		return "", nil
	}
	root, err := rig.Root()
	if err != nil {
		return "", err
	}
	c, err := rig.FindCommit(ctx, root, commit)
	if err != nil {
		return "", err
	}
	dir, err := c.BinDir(ctx, rig.BuildConfig{Name: "transport", Packages: []string{"./test/bench/transport"}})
	return filepath.Join(dir, "transport"), err
}

// benchFastLinks transfers a file over an unlimited link, and over a link that limits each flow.
func benchFastLinks(ctx context.Context, l *testbed) (any, error) {
	programs := []program{{"tcp", selfPath, "tcp"}, {"tls", selfPath, "tls"}, {"llmos", selfPath, "llmos"}, {"llmos_open", selfPath, "llmos_open"}}
	base, err := buildBase(ctx, l.base)
	if base != "" {
		programs = append(programs, program{"base", base, "llmos"}, program{"base_open", base, "llmos_open"})
	}
	if err := errors.Join(err, l.ensureCA(), l.setRateLimits(2, 0)); err != nil {
		return nil, err
	}
	programs = slices.DeleteFunc(programs, func(p program) bool { return !isSelected(l.peers, p.label) })
	report := map[string]map[string]transferCost{}
	for _, kind := range []string{"noise", "bf16"} {
		if isSelected(l.contents, kind) && isSelected(l.links, "unbounded") {
			if report[kind], err = l.compareCosts(ctx, programs, kind, "an unlimited link", unlimitedLinkMiB, 3*l.rounds); err != nil {
				return nil, err
			}
		}
	}
	if !isSelected(l.links, "flow") {
		return report, nil
	}
	if err := l.net.SetFlowRate(hostName(0), flowMbit); err != nil {
		return nil, err
	}
	programs = slices.DeleteFunc(programs, func(p program) bool { return p.kind == "tls" || p.kind == "llmos_open" })
	report["flow"], err = l.compareCosts(ctx, programs, "noise", fmt.Sprintf("%d Mbit/s per flow", flowMbit), flowLinkMiB, 1)
	return report, errors.Join(err, l.setRateLimits(2, 0))
}

// compareCosts runs the programs in turn, and prints and returns the median costs.
func (ts *testbed) compareCosts(ctx context.Context, programs []program, content, link string, mib, rounds int) (map[string]transferCost, error) {
	file, err := ts.contentFile(content, mib<<20)
	if err != nil {
		return nil, err
	}
	sources := make([]source, len(programs))
	for i, p := range programs {
		if i > 0 && p.kind == "llmos_open" && programs[i-1].kind == "llmos" && programs[i-1].path == p.path {
			sources[i] = sources[i-1] // the ticket decides about encryption
			continue
		}
		s := source{addr: fmt.Sprintf("%s:%d", hostIP(0), peerPort+100+i), file: fmt.Sprint(file, "-", i)}
		if err := os.Link(file, s.file); err != nil { // each source keeps its store next to its file
			return nil, err
		}
		defer os.Remove(s.file)
		defer os.RemoveAll(s.file + ".store")
		s.cmd = hostCommand(0, p.path, "peer", "serve", p.kind, s.addr, s.file)
		stop, err := startServer(s.cmd)
		if err != nil {
			return nil, err
		}
		defer stop()
		sources[i] = s
	}
	seconds, cpu := map[string][]float64{}, map[string][]float64{}
	for range rounds {
		for i, p := range programs {
			cost, err := ts.measureCost(ctx, p, sources[i])
			if err != nil {
				return nil, fmt.Errorf("%s: %w", p.label, err)
			}
			seconds[p.label], cpu[p.label] = append(seconds[p.label], cost.Seconds), append(cpu[p.label], cost.CPUSeconds)
		}
	}
	fmt.Printf("  %d MiB of %s over %s, median of %d\n", mib, content, link, rounds)
	costs := map[string]transferCost{}
	for _, p := range programs {
		c := transferCost{stats.Median(seconds[p.label]), stats.Median(cpu[p.label]) * 1024 / float64(mib)}
		costs[p.label] = c
		fmt.Printf("    %-12s %7.3f s  %5.2f x plain TCP  %5.2f CPU seconds per GiB\n", p.label, c.Seconds, costs["tcp"].Seconds/c.Seconds, c.CPUSeconds)
	}
	return costs, nil
}

// measureCost copies the file from host 0 to host 1 and verifies the copy.
func (ts *testbed) measureCost(ctx context.Context, p program, s source) (cost transferCost, err error) {
	into, addr, file := ts.path("into"), s.addr, s.file
	if err := errors.Join(os.RemoveAll(into), os.Mkdir(into, 0o755)); err != nil {
		return cost, err
	}
	target := "file"
	if strings.HasPrefix(p.kind, "llmos") {
		target = filepath.Base(file)
	}
	receiver := hostCommand(1, p.path, "peer", "fetch", p.kind, addr, filepath.Join(into, target))
	before := processCPUSeconds(s.cmd.Process.Pid)
	if cost.Seconds, err = runSelfTimed(ctx, receiver); err != nil {
		return cost, err
	}
	cost.CPUSeconds = processCPUSeconds(s.cmd.Process.Pid) - before + (receiver.ProcessState.UserTime() + receiver.ProcessState.SystemTime()).Seconds()
	if out, err := exec.Command("cmp", file, into+"/file").CombinedOutput(); err != nil {
		return cost, fmt.Errorf("the copy differs from the original: %s", out)
	}
	return cost, os.RemoveAll(into)
}

// processCPUSeconds returns the CPU time that the live threads of a process have used.
func processCPUSeconds(pid int) (seconds float64) {
	files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", pid))
	for _, file := range files {
		text, _ := os.ReadFile(file)
		first, _, _ := strings.Cut(string(text), " ")
		nanoseconds, _ := strconv.ParseFloat(first, 64)
		seconds += nanoseconds / 1e9
	}
	return seconds
}
