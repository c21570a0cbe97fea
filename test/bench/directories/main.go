// Command directories measures how fast llmos stores and returns a directory, beside rsync and restic over SSH.
//
// The command starts real processes on loopback, compares each pulled directory with its original, and prints the
// medians. It has no pass or fail threshold. Run it with `make bench-directories`.
package main

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"llmos/test/bench/stats"
)

const filesPerDir = 200

const (
	firstPush     = "First push"
	unchangedPush = "Unchanged push"
	editedPush    = "One edit"
	pull          = "Pull"
	jobStart      = "Job on a node that has the input"
)

// shape describes a directory of files with one size.
type shape struct{ files, bytes int }

// samples has the durations of one tool by operation.
type samples map[string][]time.Duration

func main() {
	bin := flag.String("bin", "bin", "directory of the binaries")
	shapes := flag.String("shapes", "40000x200,400000x200,4x268435456", "the directories, each as COUNTxBYTES")
	runs := flag.Int("runs", 3, "runs for each tool and directory")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	fmt.Println("| Files | Operation | llmos | rsync | restic |\n|---|---|--:|--:|--:|")
	for text := range strings.SplitSeq(*shapes, ",") {
		var s shape
		_, err := fmt.Sscanf(text, "%dx%d", &s.files, &s.bytes)
		if err == nil {
			err = compareTools(ctx, *bin, s, *runs)
		}
		if err != nil {
			fmt.Fprintf(os.Stderr, "bench-directories: %s: %v\n", text, err)
			os.Exit(1)
		}
	}
}

// compareTools prints the table's rows for one shape.
func compareTools(ctx context.Context, bin string, s shape, runs int) error {
	dir, err := os.MkdirTemp("", "bench-directories-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	source := filepath.Join(dir, sourceName)
	if err := s.write(source); err != nil {
		return err
	}
	starters := []starter{llmosStarter(bin), startRsync, startRestic}
	results := []samples{{}, {}, {}}
	peaks := make([]int64, len(starters))
	for range runs {
		for i, start := range starters {
			peak, err := measure(ctx, start, source, filepath.Join(dir, "run"), results[i])
			if err != nil {
				return err
			}
			peaks[i] = max(peaks[i], peak)
		}
	}
	for _, operation := range []string{firstPush, unchangedPush, editedPush, pull, jobStart} {
		fmt.Printf("| %d of %d bytes | %s |", s.files, s.bytes, operation)
		for _, result := range results {
			if took := result[operation]; len(took) > 0 {
				fmt.Printf(" %.2f s", stats.Median(took).Seconds())
			}
			fmt.Print(" |")
		}
		fmt.Println()
	}
	fmt.Printf("| %d of %d bytes | Client's peak memory | %d MiB | %d MiB | %d MiB |\n", s.files, s.bytes, peaks[0], peaks[1], peaks[2])
	return nil
}

// write creates the directory with random data.
func (s shape) write(dir string) error {
	random := rand.NewChaCha8([32]byte{})
	data := make([]byte, min(s.bytes, 1<<20))
	for i := range s.files {
		name := filePath(dir, i)
		if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
			return err
		}
		// A small buffer keeps this process small, which matters because its children inherit its peak memory.
		for left := s.bytes; left > 0; left -= len(data) {
			_, _ = random.Read(data)
			if err := appendTo(name, data[:min(left, len(data))]); err != nil {
				return err
			}
		}
	}
	return nil
}

func filePath(dir string, i int) string {
	return filepath.Join(dir, fmt.Sprintf("part-%04d", i/filesPerDir), fmt.Sprintf("sample-%07d", i))
}

func appendTo(name string, data []byte) error {
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	if _, err := f.Write(data); err != nil {
		_ = f.Close()
		return err
	}
	return f.Close()
}

// measure runs each operation of a tool in the new directory dir. It returns the client's peak memory in MiB.
func measure(ctx context.Context, start starter, source, dir string, result samples) (peakMiB int64, err error) {
	pulled := filepath.Join(dir, "pulled")
	if err := os.MkdirAll(pulled, 0o755); err != nil {
		return 0, err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	t, err := start(ctx, source, dir, pulled)
	if err != nil {
		return 0, err
	}
	defer t.stop()
	// step runs a command unless an earlier one has failed. The duration includes the write to the disk.
	step := func(operation string, cmd *exec.Cmd) {
		if err != nil {
			return
		}
		syscall.Sync()
		began := time.Now()
		if err = run(cmd); err != nil {
			return
		}
		syscall.Sync()
		result[operation] = append(result[operation], time.Since(began))
		if usage, ok := cmd.ProcessState.SysUsage().(*syscall.Rusage); ok {
			peakMiB = max(peakMiB, usage.Maxrss>>10)
		}
	}
	step(firstPush, t.push())
	step(unchangedPush, t.push())
	if err == nil {
		err = appendTo(filePath(source, 0), []byte("edit\n"))
	}
	step(editedPush, t.push())
	step(pull, t.pull())
	if t.job != nil {
		step("First job", t.job())
		step(jobStart, t.job())
	}
	if err != nil {
		return 0, err
	}
	return peakMiB, run(exec.CommandContext(ctx, "diff", "-rq", source, filepath.Join(pulled, sourceName)))
}

func run(cmd *exec.Cmd) error {
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", cmd, err, out)
	}
	return nil
}
