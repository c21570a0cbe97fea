// Command revoke measures how long a revoked user keeps access. It reports the time from the start
// of `llmos user revoke` to the user's last successful call, and to the end of the user's last
// stream. The user sends requests to three real servers concurrently. Run the command with `make
// bench-revoke`.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/test/bench/stats"
	"llmos/test/harness/rig"
	"llmos/transport"
)

const (
	jobName      = "talk"
	pollInterval = 2 * time.Millisecond
	roundTimeout = time.Minute
)

func main() {
	bin := flag.String("bin", "bin", "folder of the built programs")
	rounds := flag.Int("rounds", 20, "people who are shut out")
	flag.Parse()
	if err := run(*bin, max(*rounds, 1)); err != nil {
		fmt.Fprintln(os.Stderr, "bench-revoke:", err)
		os.Exit(1)
	}
}

func run(bin string, rounds int) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	c, end, err := rig.StartTemp(ctx, bin, rig.Config{Servers: 3, Agents: 1})
	if err != nil {
		return err
	}
	defer end()
	if _, err := c.Run(ctx, "run", "--name", jobName, "--", "sh", "-c", "echo once; exec sleep 100000"); err != nil {
		return err
	}
	var calls, streams []time.Duration
	for i := range rounds {
		call, stream, err := round(ctx, c, fmt.Sprintf("person%d", i))
		if err != nil {
			return err
		}
		calls, streams = append(calls, call), append(streams, stream)
	}
	printLatency("the last call that succeeds", calls)
	printLatency("the end of the last stream", streams)
	return nil
}

func printLatency(what string, took []time.Duration) {
	fmt.Printf("from the command to %-28s median %d ms, at most %d, n=%d\n", what, stats.Median(took).Milliseconds(), slices.Max(took).Milliseconds(), len(took))
}

// round creates a user who polls, watches a job and follows a log on every server, and then revokes
// the user. It returns how long calls and streams kept working.
func round(ctx context.Context, c *rig.Cluster, name string) (call, stream time.Duration, err error) {
	ctx, cancel := context.WithTimeout(ctx, roundTimeout)
	defer cancel()
	creds, err := createUser(ctx, c, name)
	if err != nil {
		return 0, 0, err
	}
	var calls, streams probeGroup
	for _, s := range c.Servers {
		conn, err := transport.NewGRPCClient(s.Addr, creds, pb.MemberRole_MEMBER_ROLE_SERVER)
		if err != nil {
			return 0, 0, err
		}
		defer conn.Close()
		api := pb.NewClusterServiceClient(conn)
		watch, watchErr := streamProbe(api.WatchJob(ctx, &pb.WatchJobRequest{JobId: jobName}))
		log, logErr := streamProbe(api.ReadLogs(ctx, &pb.ReadLogsRequest{JobId: jobName, Follow: true}))
		if err := errors.Join(watchErr, logErr); err != nil {
			return 0, 0, err
		}
		streams.start(watch)
		streams.start(log)
		calls.start(func() (last time.Time, err error) {
			for ; ; time.Sleep(pollInterval) {
				if _, err := api.ListJobs(ctx, &pb.ListJobsRequest{Stale: true}); err != nil { // Stale makes this server respond without the leader
					return last, err
				}
				last = time.Now()
			}
		})
	}
	begun := time.Now()
	if _, err := c.Run(ctx, "user", "revoke", name); err != nil {
		return 0, 0, err
	}
	err = errors.Join(calls.wait(), streams.wait())
	return calls.last.Sub(begun), streams.last.Sub(begun), err
}

func createUser(ctx context.Context, c *rig.Cluster, name string) (*transport.Credentials, error) {
	said, err := c.Run(ctx, "token", "create", "--for", name, "--role", "operator", "--queue", "/", "--quiet")
	if err != nil {
		return nil, err
	}
	token, err := transport.ParseToken(strings.TrimSpace(said))
	if err != nil {
		return nil, err
	}
	joined, err := transport.Join(ctx, transport.JoinRequest{Addrs: strings.Split(c.ServerAddrs(), ","), Token: token, Role: pb.MemberRole_MEMBER_ROLE_USER, MemberID: token.ID})
	if err != nil {
		return nil, err
	}
	return joined.Credentials, nil
}

// probe uses the API until a request fails. It returns the last time at which the user had access.
type probe func() (last time.Time, err error)

// streamProbe waits for the first message of a stream and returns a probe that reads the remaining
// messages.
func streamProbe[T any](stream grpc.ServerStreamingClient[T], err error) (probe, error) {
	if err == nil {
		_, err = stream.Recv()
	}
	return func() (time.Time, error) {
		for {
			if _, err := stream.Recv(); err != nil {
				return time.Now(), err
			}
		}
	}, err
}

// probeGroup runs probes concurrently.
type probeGroup struct {
	running       sync.WaitGroup
	mu            sync.Mutex
	last          time.Time
	unexpectedErr error // errors other than access denied
}

func (g *probeGroup) start(f probe) {
	g.running.Go(func() {
		last, err := f()
		g.mu.Lock()
		defer g.mu.Unlock()
		if last.After(g.last) {
			g.last = last
		}
		if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_DENIED {
			g.unexpectedErr = errors.Join(g.unexpectedErr, err)
		}
	})
}

func (g *probeGroup) wait() error {
	g.running.Wait()
	return g.unexpectedErr
}
