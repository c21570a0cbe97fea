// Command code measures how quickly a job starts after a one-line edit of a large project that the
// nodes do not share, how many bytes the CLI sends, and how much memory the CLI uses.
//
// The command alternates between this build and release dbb52112. It fails if the ratio of the
// median times, the bytes or the memory exceed their limits. Run it with `make bench-code`.
package main

import (
	"context"
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"llmos/test/bench/stats"
	"llmos/test/harness/releases"
	"llmos/test/harness/rig"
)

const (
	fileCount   = 5000
	fileBytes   = 40_000 // random, so that compression saves nothing
	filesPerDir = 50
	edits       = 3
	// editTime is the pause before each submission, in which the cluster cleans up after the previous job.
	editTime = time.Second

	baseStateVersion = 8 // selects the release to compare with

	maxStartRatio    = 0.25
	targetStartRatio = 0.1
	maxSentBytes     = 1_000_000
	maxMemoryBytes   = 100 << 20
)

func main() {
	bin := flag.String("bin", "bin", "directory of the built programs")
	flag.Parse()
	if err := run(*bin); err != nil {
		fmt.Fprintln(os.Stderr, "bench-code:", err)
		os.Exit(1)
	}
}

// sample is the result of one submission.
type sample struct {
	start        time.Duration // from the start of the CLI to the job's first instruction
	sent, memory int64         // bytes
}

func (s sample) String() string {
	return fmt.Sprintf("started after %.2f s, sent %.2f MB, CLI memory %d MiB", s.start.Seconds(), float64(s.sent)/1e6, s.memory>>20)
}

// contender is one build of llmos with its cluster.
type contender struct {
	name, bin string
	cluster   *rig.Cluster
	edits     []sample
}

func (c *contender) medians() sample {
	median := func(value func(sample) int64) int64 {
		var values []int64
		for _, s := range c.edits {
			values = append(values, value(s))
		}
		return stats.Median(values)
	}
	return sample{
		start:  time.Duration(median(func(s sample) int64 { return int64(s.start) })),
		sent:   median(func(s sample) int64 { return s.sent }),
		memory: median(func(s sample) int64 { return s.memory }),
	}
}

func run(bin string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	release := releases.FirstWithStateVersion(baseStateVersion)
	baseBin, err := rig.ReleaseBinDir(ctx, release)
	if err != nil {
		return err
	}
	base := &contender{name: release.Commit, bin: baseBin}
	current := &contender{name: "current", bin: bin}
	contenders := []*contender{base, current}
	for _, c := range contenders {
		cluster, end, err := rig.StartTemp(ctx, c.bin, rig.Config{Servers: 1, Agents: 2, Devices: "none"})
		if err != nil {
			return err
		}
		defer end()
		c.cluster = cluster
	}
	if err := measure(ctx, filepath.Join(current.cluster.Dir, "project"), contenders); err != nil {
		return err
	}
	for _, c := range contenders {
		fmt.Printf("%-8s median:       %v\n", c.name, c.medians())
	}
	s := current.medians()
	ratio := s.start.Seconds() / base.medians().start.Seconds()
	fmt.Printf("ratio of the times: %.2f (limit %.2f, target %.2f)\n", ratio, maxStartRatio, targetStartRatio)
	switch {
	case ratio > maxStartRatio:
		return errors.New("the ratio exceeds its limit")
	case s.sent > maxSentBytes:
		return fmt.Errorf("the CLI sent more than %d bytes", maxSentBytes)
	case s.memory > maxMemoryBytes:
		return fmt.Errorf("the CLI used more than %d MiB of memory", maxMemoryBytes>>20)
	}
	return nil
}

// measure creates a project in dir, and submits each of its versions to every contender.
func measure(ctx context.Context, dir string, contenders []*contender) error {
	if err := writeProject(dir); err != nil {
		return err
	}
	for edit := range edits + 1 {
		if err := os.WriteFile(filepath.Join(dir, "main.sh"), fmt.Appendf(nil, "date +%%s%%N # edit %d\n", edit), 0o644); err != nil {
			return err
		}
		for _, c := range contenders {
			time.Sleep(editTime)
			syscall.Sync() // the writes of the previous job must not delay this job
			s, err := submit(ctx, c.cluster, dir)
			if err != nil {
				return fmt.Errorf("%s: %w", c.name, err)
			}
			if edit == 0 {
				fmt.Printf("%-8s first upload: %v\n", c.name, s)
				continue
			}
			fmt.Printf("%-8s edit %d:       %v\n", c.name, edit, s)
			c.edits = append(c.edits, s)
		}
	}
	return nil
}

func writeProject(dir string) error {
	data := make([]byte, fileBytes)
	for i := range fileCount {
		path := filepath.Join(dir, fmt.Sprintf("package%d/module%d.py", i/filesPerDir, i))
		_, _ = rand.Read(data) // never fails
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, data, 0o644)); err != nil {
			return err
		}
	}
	return nil
}

// submit runs a job that prints the time.
func submit(ctx context.Context, cluster *rig.Cluster, dir string) (sample, error) {
	cmd := cluster.Command(ctx, "run", "--follow", "--", "sh", "main.sh")
	var stderr strings.Builder
	// The CLI takes the path of its working directory from PWD. For an agent, this path has other content.
	cmd.Env = append(cmd.Env, "PWD=/proc/self/cwd", "XDG_CACHE_HOME="+filepath.Join(cluster.Dir, "cache"))
	cmd.Dir = dir
	cmd.Stderr = &stderr
	before, err := writtenBytes()
	if err != nil {
		return sample{}, err
	}
	begin := time.Now()
	out, err := cmd.Output()
	if err != nil {
		return sample{}, fmt.Errorf("llmos run: %w: %s", err, &stderr)
	}
	after, err := writtenBytes()
	if err != nil {
		return sample{}, err
	}
	ns, err := strconv.ParseInt(strings.TrimSpace(string(out)), 10, 64)
	return sample{time.Unix(0, ns).Sub(begin), after - before, cmd.ProcessState.SysUsage().(*syscall.Rusage).Maxrss << 10}, err
}

// writtenBytes returns the bytes that this process and its finished children have written. The count
// covers the CLI's connections to servers and to nodes, and also its hash cache.
func writtenBytes() (int64, error) {
	text, err := os.ReadFile("/proc/self/io")
	if err != nil {
		return 0, err
	}
	var read, written int64
	_, err = fmt.Sscanf(string(text), "rchar: %d\nwchar: %d", &read, &written)
	return written, err
}
