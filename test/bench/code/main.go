// Command code measures how quickly a job starts after a one-line edit of a large project that the
// nodes do not share, how many bytes the CLI sends, and how much memory the CLI uses.
//
// The command fails if a median exceeds its limit. Run it with `make bench-code`.
package main

import (
	"context"
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"llmos/test/rig"
)

const (
	fileCount   = 5000
	fileBytes   = 40_000 // random, so that compression saves nothing
	filesPerDir = 50
	edits       = 7

	maxStart       = 2 * time.Second
	maxSentBytes   = 1_000_000
	maxMemoryBytes = 100 << 20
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

func run(bin string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	cluster, end, err := rig.StartTemp(ctx, bin, rig.Config{Servers: 1, Agents: 2, Devices: "none"})
	if err != nil {
		return err
	}
	defer end()
	dir := filepath.Join(cluster.Dir, "project")
	if err := writeProject(dir); err != nil {
		return err
	}
	relay, err := startRelay(cluster.ServerAddrs())
	if err != nil {
		return err
	}
	defer relay.Close()
	var starts, sent, memory []int64
	for edit := range edits + 1 {
		if err := os.WriteFile(filepath.Join(dir, "main.sh"), fmt.Appendf(nil, "date +%%s%%N # edit %d\n", edit), 0o644); err != nil {
			return err
		}
		syscall.Sync() // the writes of the previous job must not delay this job
		s, err := submit(ctx, cluster, dir, relay)
		if err != nil {
			return err
		}
		if edit == 0 {
			fmt.Println("first upload:", s)
			continue
		}
		fmt.Printf("edit %d:       %v\n", edit, s)
		starts, sent, memory = append(starts, int64(s.start)), append(sent, s.sent), append(memory, s.memory)
	}
	median := func(values []int64) int64 { slices.Sort(values); return values[len(values)/2] }
	s := sample{time.Duration(median(starts)), median(sent), median(memory)}
	fmt.Println("median:      ", s)
	if s.start > maxStart || s.sent > maxSentBytes || s.memory > maxMemoryBytes {
		return fmt.Errorf("a median exceeds its limit: %v", sample{maxStart, maxSentBytes, maxMemoryBytes})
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
func submit(ctx context.Context, cluster *rig.Cluster, dir string, r *relay) (sample, error) {
	cmd := cluster.Command(ctx, "run", "--server", r.Addr().String(), "--follow", "--", "sh", "main.sh")
	var stderr strings.Builder
	// The CLI takes the path of its working directory from PWD. For an agent, this path has other content.
	cmd.Dir, cmd.Env, cmd.Stderr = dir, append(cmd.Env, "PWD=/proc/self/cwd"), &stderr
	before, begin := r.sent.Load(), time.Now()
	out, err := cmd.Output()
	if err != nil {
		return sample{}, fmt.Errorf("llmos run: %w: %s", err, &stderr)
	}
	ns, err := strconv.ParseInt(strings.TrimSpace(string(out)), 10, 64)
	return sample{time.Unix(0, ns).Sub(begin), r.sent.Load() - before, cmd.ProcessState.SysUsage().(*syscall.Rusage).Maxrss << 10}, err
}

// relay forwards TCP connections to a server, and counts the bytes that the clients send.
type relay struct {
	net.Listener
	sent atomic.Int64
}

func (r *relay) Write(p []byte) (int, error) {
	r.sent.Add(int64(len(p)))
	return len(p), nil
}

func startRelay(server string) (*relay, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	r := &relay{Listener: l}
	go func() {
		for client, err := l.Accept(); err == nil; client, err = l.Accept() {
			go r.forward(client, server)
		}
	}()
	return r, nil
}

func (r *relay) forward(client net.Conn, server string) {
	defer client.Close()
	upstream, err := net.Dial("tcp", server)
	if err != nil {
		return
	}
	defer upstream.Close()
	go func() { _, _ = io.Copy(client, upstream) }()
	_, _ = io.Copy(upstream, io.TeeReader(client, r))
}
