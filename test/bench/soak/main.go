// Command soak runs trivial jobs and requests at full speed on three servers with gateways and
// several agents. It reports how memory, file descriptors, goroutines and files grow over time. The
// command fails only if a job or a request fails. Run the command with `make bench-soak`.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"llmos/proto/client"
	"llmos/test/bench/trivial"
	"llmos/test/harness/rig"
)

const (
	samples          = 12 // resource usage samples per run, after the initial sample
	jobsPerRound     = 500
	requestsPerRound = 6000
	conns            = 6
	serviceJobs      = 2 // the service and its replica, which never finish
	roundTimeout     = 5 * time.Minute
)

type options struct {
	bin      string
	span     time.Duration
	agents   int
	profiles string
}

func main() {
	trivial.MaybeRunReplica()
	var o options
	flag.StringVar(&o.bin, "bin", "bin", "folder of the built programs")
	flag.DurationVar(&o.span, "for", time.Hour, "how long the cluster works")
	flag.StringVar(&o.profiles, "profiles", "", "folder for each process's profiles of memory and goroutines at the last look; empty: none is kept")
	flag.IntVar(&o.agents, "agents", 3, "how many; each keeps the files of 100,000 tasks, so that those of one level off sooner")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, o)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench-soak:", err)
		os.Exit(1)
	}
}

// loadGenerator sends jobs and requests to a cluster and counts the completed work.
type loadGenerator struct {
	cluster        *rig.Cluster
	client         *client.Client
	service        *trivial.Service
	jobs, requests int
}

func run(ctx context.Context, o options) error {
	gateways := make([]string, 3)
	for i := range gateways {
		port, err := rig.FreePort()
		if err != nil {
			return err
		}
		gateways[i] = fmt.Sprintf("127.0.0.1:%d", port)
	}
	cluster, end, err := rig.StartTemp(ctx, o.bin, rig.Config{Servers: len(gateways), Agents: o.agents, Devices: "8xH100-80GB",
		ServerArgs: func(i int) []string { return []string{"--gateway", gateways[i]} }})
	if err != nil {
		return err
	}
	defer end()
	l := &loadGenerator{cluster: cluster}
	if l.client, err = cluster.Client(); err != nil {
		return err
	}
	defer l.client.Close()
	starting, cancel := context.WithTimeout(ctx, roundTimeout)
	defer cancel()
	if l.service, err = trivial.StartService(starting, cluster, gateways...); err != nil {
		return err
	}
	defer l.service.Close()
	return l.run(ctx, o)
}

// run generates load and prints a row of resource usage at each sample time.
func (l *loadGenerator) run(ctx context.Context, o options) error {
	if o.profiles == "" {
		o.profiles = l.cluster.Dir
	}
	fmt.Println(heading)
	began := time.Now()
	for look := range time.Duration(samples + 1) {
		for time.Since(began) < o.span*look/samples {
			if err := l.round(ctx); err != nil {
				return err
			}
		}
		servers, agents, err := maxUsage(ctx, l.cluster, o.profiles)
		if err != nil {
			return err
		}
		fmt.Printf("%7.1f %9d %10d | %s | %s\n", time.Since(began).Minutes(), l.jobs, l.requests, servers, agents)
	}
	return nil
}

// round sends jobs and requests concurrently, and returns when only the service is still running. A
// sample taken between rounds therefore shows only retained resources.
func (l *loadGenerator) round(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, roundTimeout)
	defer cancel()
	asked := make(chan error, 1)
	go func() { asked <- l.service.SendRequests(ctx, requestsPerRound, conns) }()
	if _, err := trivial.SubmitMany(ctx, l.cluster, jobsPerRound, conns, "/bin/echo", "a line for the log"); err != nil {
		return err
	}
	if err := trivial.WaitUntilAtMost(ctx, l.client, serviceJobs); err != nil {
		return err
	}
	l.jobs, l.requests = l.jobs+jobsPerRound, l.requests+requestsPerRound
	return <-asked
}
