// Command volumes measures what a version of a volume in use costs after one edit, next to a restic
// backup of the same directory. Run it with `make bench-volumes`.
package main

import (
	"context"
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"syscall"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/test/bench/stats"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

const (
	filesPerDir = 100
	fileBytes   = 4 << 10
	rounds      = 7
	// restTime separates an edit from the version, as most of an interval does.
	restTime = 1500 * time.Millisecond
	idleTime = 10 * time.Second
)

// script appends to a file 100 times a second while the file "busy" exists.
const script = `cd "$LLMOS_VOLUME_DATA"; touch started; while sleep 0.01; do [ ! -e busy ] || echo line >>busy; done`

var pausePattern = regexp.MustCompile(`volume saved.* paused=(\S+)`)

type bench struct {
	*rig.Cluster
	dir   string // the volume's directory on the host
	files int
}

func main() {
	bin := flag.String("bin", "bin", "directory of the built programs")
	files := flag.Int("files", 50_000, "number of files in the volume")
	flag.Parse()
	if err := run(*bin, *files); err != nil {
		fmt.Fprintln(os.Stderr, "volumes:", err)
		os.Exit(1)
	}
}

func run(bin string, files int) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	c, end, err := rig.StartTemp(ctx, bin, rig.Config{Servers: 1, Agents: 2, NoSharedDir: true})
	if err != nil {
		return err
	}
	defer end()
	b := &bench{Cluster: c, files: files}
	if err := b.prepare(ctx); err != nil {
		return err
	}
	fmt.Printf("%d files of %d KiB, one edit, medians of %d rounds:\n", files, fileBytes>>10, rounds)
	fmt.Println("task   llmos volume save  restic backup  ratio  median pause  longest pause")
	if err := b.compare(ctx, "quiet"); err != nil {
		return err
	}
	if err := b.countIdleEntries(ctx); err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(b.dir, "busy"), nil, 0o666); err != nil {
		return err
	}
	return b.compare(ctx, "busy")
}

func (b *bench) llmos(ctx context.Context, args ...string) error {
	_, err := b.Run(ctx, args...)
	return err
}

func (b *bench) restic(ctx context.Context, args ...string) error {
	cmd := exec.CommandContext(ctx, "restic", args...)
	cmd.Env = append(os.Environ(), "RESTIC_PASSWORD=bench", "RESTIC_REPOSITORY="+filepath.Join(b.Dir, "restic"),
		"RESTIC_CACHE_DIR="+filepath.Join(b.Dir, "restic-cache"))
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("restic %s: %w: %s", args[0], err, out)
	}
	return nil
}

// prepare starts the task, fills its volume, and gives both programs their first backup.
func (b *bench) prepare(ctx context.Context) error {
	if err := b.llmos(ctx, "volume", "create", "data"); err != nil {
		return err
	}
	if err := b.llmos(ctx, "run", "--volume", "data", "--workdir", "/", "--", "sh", "-c", script); err != nil {
		return err
	}
	err := wait.Poll(ctx, func() error {
		for _, agent := range b.Agents {
			if found, _ := filepath.Glob(filepath.Join(agent.DataDir, "volumes/*/files/data/started")); len(found) > 0 {
				b.dir = filepath.Dir(found[0])
				return nil
			}
		}
		return errors.New("the task has not started")
	})
	for i := 0; i < b.files && err == nil; i++ {
		err = b.writeFile(i)
	}
	if err != nil {
		return err
	}
	syscall.Sync()
	if err := b.restic(ctx, "init"); err != nil {
		return err
	}
	_, _, err = b.timeBoth(ctx)
	return err
}

func (b *bench) writeFile(i int) error {
	dir := filepath.Join(b.dir, "package-"+strconv.Itoa(i/filesPerDir))
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	data := make([]byte, fileBytes)
	_, _ = rand.Read(data)
	return os.WriteFile(filepath.Join(dir, fmt.Sprintf("module_%d.py", i)), data, 0o644)
}

func (b *bench) timeBoth(ctx context.Context) (own, peer float64, err error) {
	if err := ctxtime.Sleep(ctx, restTime); err != nil {
		return 0, 0, err
	}
	start := time.Now()
	if err := b.llmos(ctx, "volume", "save", "data"); err != nil {
		return 0, 0, err
	}
	own = time.Since(start).Seconds()
	start = time.Now()
	err = b.restic(ctx, "backup", b.dir)
	return own, time.Since(start).Seconds(), err
}

func (b *bench) compare(ctx context.Context, label string) error {
	var own, peer, pauses []float64
	for round := range rounds {
		if err := b.writeFile(round * b.files / rounds); err != nil {
			return err
		}
		ownSeconds, peerSeconds, err := b.timeBoth(ctx)
		if err != nil {
			return err
		}
		pause, err := b.lastPause()
		if err != nil {
			return err
		}
		own = append(own, ownSeconds)
		peer = append(peer, peerSeconds)
		pauses = append(pauses, pause.Seconds()*1000)
	}
	fmt.Printf("%-5s  %15.2f s  %11.2f s  %5.2f  %9.0f ms  %10.0f ms\n", label, stats.Median(own), stats.Median(peer),
		stats.Median(own)/stats.Median(peer), stats.Median(pauses), slices.Max(pauses))
	return nil
}

// lastPause returns the pause that the agent has logged for the latest version.
func (b *bench) lastPause() (time.Duration, error) {
	for _, agent := range b.Agents {
		if found := pausePattern.FindAllStringSubmatch(agent.LogTail(), -1); len(found) > 0 {
			return time.ParseDuration(found[len(found)-1][1])
		}
	}
	return 0, errors.New("no agent has logged a version")
}

// countIdleEntries lets the node check the unchanged volume every second.
func (b *bench) countIdleEntries(ctx context.Context) error {
	api, err := b.Client()
	if err != nil {
		return err
	}
	defer api.Close()
	if err := b.llmos(ctx, "volume", "save", "data", "--every", "1s"); err != nil {
		return err
	}
	var lists [2]*pb.ListVolumesResponse
	for i, delay := range []time.Duration{restTime, idleTime} {
		if err := ctxtime.Sleep(ctx, delay); err != nil {
			return err
		}
		if lists[i], err = api.ListVolumes(ctx, &pb.ListVolumesRequest{Name: "data"}); err != nil {
			return err
		}
	}
	before, after := lists[0].Volumes[0].Volume, lists[1].Volumes[0].Volume
	// Each report sets the stored time. Other entries, such as the servers' periodic comparison, also raise the index.
	fmt.Printf("       unchanged for %s at an interval of 1s: %d versions, reported: %t, Raft entries of any kind: %d\n",
		idleTime, after.Version-before.Version, after.StoredMs != before.StoredMs, lists[1].Index-lists[0].Index)
	return b.llmos(ctx, "volume", "save", "data", "--every", "1h")
}
