// Command archive measures a server after a very large number of jobs have finished. The jobs are
// array elements that are stopped while pending. The command measures:
//
//   - memory after the first 10,000 jobs and after all jobs
//   - the latency of listing jobs, and of explaining the oldest job and reading its log
//   - the duration and size of a backup, and its effect on the submission rate
//   - the time that a second server needs to receive all jobs
//
// The command prints a line of JSON. It has no performance threshold, but fails if the two servers'
// archives differ. Run it with `make bench-archive`.
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/test/bench/stats"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

const (
	arraySize    = 10_000 // elements per array job
	querySamples = 21     // samples per latency median
	devices      = 8
	quietPeriod  = 12 * time.Second
)

// results holds the measurements. The JSON names include the units.
type results struct {
	Jobs        int     `json:"jobs"`
	FirstMiB    int     `json:"server_mib_after_10000"` // anonymous memory only, because the kernel can reclaim file pages
	AllMiB      int     `json:"server_mib"`
	MostMiB     int     `json:"server_mib_at_work"` // peak right after an array; the two fields above are measured when idle
	MappedMiB   int     `json:"server_mib_with_files"`
	Ended       float64 `json:"ended_s"` // from the first submission until all jobs have finished and left the state
	ListP50     float64 `json:"ps_ms"`
	WhyP50      float64 `json:"why_ms"`
	WhyArrayP50 float64 `json:"why_array_ms"`
	LogsP50     float64 `json:"logs_ms"`
	BackupTook  float64 `json:"backup_s"`
	BackupMiB   float64 `json:"backup_mib"`
	Submits     float64 `json:"submits_per_s"`
	InBackup    float64 `json:"submits_per_s_in_backup"`
	Joined      float64 `json:"joined_s"`
	ArchiveMiB  int     `json:"archive_mib"`
}

func main() {
	bin := flag.String("bin", "bin", "folder of the built programs")
	jobs := flag.Int("jobs", 1_000_000, "jobs that end")
	flag.Parse()
	if err := run(*bin, *jobs); err != nil {
		fmt.Fprintln(os.Stderr, "bench-archive:", err)
		os.Exit(1)
	}
}

func run(bin string, jobs int) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	c, end, err := rig.StartTemp(ctx, bin, rig.Config{Servers: 1, Agents: 1, Devices: fmt.Sprintf("%dxH100-80GB", devices)})
	if err != nil {
		return err
	}
	defer end()
	cl, err := c.Client()
	if err != nil {
		return err
	}
	defer cl.Close()
	if _, err := c.Run(ctx, "run", "--wait", "--name", "oldest", "--", "echo", "the oldest"); err != nil {
		return err
	}
	if _, err := c.Run(ctx, "run", "--name", "hold", "--gpus", fmt.Sprint(devices), "--", "sleep", "100000"); err != nil {
		return err
	}
	f := results{Jobs: jobs}
	begun := time.Now()
	for n := 0; n < jobs; n += arraySize {
		if err := submitAndStopArray(ctx, cl, fmt.Sprintf("sweep%d", n/arraySize)); err != nil {
			return err
		}
		now := memoryMiB(c.Servers[0], "RssAnon")
		f.MostMiB = max(f.MostMiB, now)
		fmt.Fprintf(os.Stderr, "%d ended, %d MiB\n", n+arraySize, now)
		if n == 0 {
			if err := waitForQuiescence(ctx, c); err != nil {
				return err
			}
			f.FirstMiB = memoryMiB(c.Servers[0], "RssAnon")
		}
	}
	if err := waitForQuiescence(ctx, c); err != nil {
		return err
	}
	f.Ended = time.Since(begun).Seconds() - 2*quietPeriod.Seconds()
	f.AllMiB, f.MappedMiB = memoryMiB(c.Servers[0], "RssAnon"), memoryMiB(c.Servers[0], "VmRSS")
	if err := f.measureQueries(ctx, cl); err != nil {
		return err
	}
	fmt.Fprintf(os.Stderr, "before another server joins: %+v\n", f)
	if err := f.measureBackup(ctx, cl); err != nil {
		return err
	}
	fmt.Fprintf(os.Stderr, "and with the backup: %+v\n", f)
	if err := f.measureJoin(ctx, c); err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(f)
}

// submitAndStopArray submits an array job that cannot start, stops it, and waits for it to finish.
func submitAndStopArray(ctx context.Context, cl *client.Client, name string) error {
	spec := &pb.JobSpec{Name: name, Array: &pb.ArraySpec{Count: arraySize}, Roles: []*pb.RoleSpec{{Name: "worker", Count: 1,
		Command: []string{"python", "train.py", "--seed", "$LLMOS_ARRAY_INDEX"}, Resources: &pb.Resources{CpuMilli: 1000, MemoryBytes: 1 << 30, Gpus: devices}}}}
	made, err := cl.SubmitJob(ctx, &pb.SubmitJobRequest{RequestId: "r-" + name, Spec: spec})
	if err != nil {
		return err
	}
	if _, err := cl.StopJob(ctx, &pb.StopJobRequest{JobId: made.JobId, Reason: "measured"}); err != nil {
		return err
	}
	return wait.Poll(ctx, func() error {
		v, err := cl.GetJob(ctx, &pb.GetJobRequest{JobId: made.JobId})
		if err != nil {
			return wait.Permanent(err)
		}
		if !client.Finished(v.Job.State) {
			return fmt.Errorf("the stopped job is %s, want a finished job", v.Job.State)
		}
		return nil
	})
}

// measureQueries measures the median latency of several queries.
func (r *results) measureQueries(ctx context.Context, cl *client.Client) error {
	for _, q := range []struct {
		to *float64
		do func() error
	}{
		{&r.ListP50, func() error {
			page, err := cl.ListJobs(ctx, &pb.ListJobsRequest{All: true, Newest: true, Gathered: true, Limit: 50})
			if err == nil && len(page.Jobs) < min(50, r.Jobs/arraySize) {
				err = fmt.Errorf("%d jobs are listed", len(page.Jobs))
			}
			return err
		}},
		{&r.WhyP50, func() error { _, err := cl.ExplainJob(ctx, &pb.ExplainJobRequest{JobId: "oldest"}); return err }},
		{&r.WhyArrayP50, func() error { _, err := cl.ExplainJob(ctx, &pb.ExplainJobRequest{JobId: "sweep0"}); return err }},
		{&r.LogsP50, func() error {
			var text bytes.Buffer
			err := cl.ReadLogs(ctx, &pb.ReadLogsRequest{JobId: "oldest", Rank: -1}, func(c *pb.LogChunk) error { text.Write(c.Data); return nil })
			if err == nil && text.String() != "the oldest\n" {
				err = fmt.Errorf("the log is %q", text.String())
			}
			return err
		}},
	} {
		var took []float64
		for range querySamples {
			begun := time.Now()
			if err := q.do(); err != nil {
				return err
			}
			took = append(took, float64(time.Since(begun).Microseconds())/1000)
		}
		*q.to = stats.Median(took)
	}
	return nil
}

// waitForQuiescence waits until all servers have stayed at the same state index for quietPeriod.
// The leader evicts finished jobs every ten seconds, so none are left to evict by then.
func waitForQuiescence(ctx context.Context, c *rig.Cluster) error {
	index, since := uint64(0), time.Now()
	for {
		all, err := c.LocalStatuses(ctx)
		if err != nil {
			return err
		}
		for _, s := range all {
			if s.StateIndex != index {
				index, since = all[0].StateIndex, time.Now()
			}
		}
		if time.Since(since) > quietPeriod {
			return nil
		}
		if err := ctxtime.Sleep(ctx, time.Second); err != nil {
			return err
		}
	}
}

// memoryMiB returns a size field of the process's /proc/PID/status in MiB.
func memoryMiB(p *rig.Process, line string) int {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.Pid())) // the result is 0 if the process has exited
	_, rest, _ := strings.Cut(string(text), line+":")
	kib := 0
	_, _ = fmt.Sscan(rest, &kib)
	return kib >> 10
}
