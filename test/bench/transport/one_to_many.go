package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"llmos/server/replication"
	"llmos/test/bench/stats"
)

const (
	fanoutMiB     = 128
	fanoutMbit    = 200 // send rate limit of each host
	fanoutTimeout = 10 * time.Minute
)

// benchOneToMany distributes the same file to 4, 8 and 16 hosts at once.
func benchOneToMany(ctx context.Context, l *testbed) (any, error) {
	file, err := l.contentFile("bf16", fanoutMiB<<20)
	if err != nil {
		return nil, err
	}
	if err := l.setRateLimits(maxHosts, fanoutMbit); err != nil {
		return nil, err
	}
	report := map[string]any{}
	for _, n := range []int{4, 8, 16} {
		star, err := l.runUnicast(ctx, n, file)
		if err != nil {
			return nil, fmt.Errorf("unicast to %d: %w", n, err)
		}
		var times []float64
		for range l.rounds {
			s, err := l.runFanout(ctx, n, file, nil)
			if err != nil {
				return nil, fmt.Errorf("to %d: %w", n, err)
			}
			times = append(times, s.completionSeconds())
		}
		slices.Sort(times)
		median := stats.Median(times)
		fmt.Printf("  %d MiB of bf16 to %2d hosts that send %d Mbit/s each: unicast from the source %7.2f s, llmos %6.2f s (%.2f to %.2f): %.1f x\n",
			fanoutMiB, n, fanoutMbit, star, median, times[0], times[len(times)-1], star/median)
		report[fmt.Sprintf("to_%d", n)] = map[string]any{"unicast_tcp_s": star, "llmos": timing{Seconds: median, Spread: [2]float64{times[0], times[len(times)-1]},
			Faster: map[string]float64{"unicast_tcp": star / median}}}
	}
	return report, nil
}

// runUnicast makes n hosts fetch the file concurrently from the source over plain TCP, and returns
// the slowest host's time in seconds. The time depends only on the source's link, so one
// measurement is enough.
func (ts *testbed) runUnicast(ctx context.Context, n int, file string) (float64, error) {
	tcp := baselineMethods()[0]
	stop, err := tcp.serve(ts, 0, file)
	if err != nil {
		return 0, err
	}
	defer stop()
	type result struct {
		s   float64
		err error
	}
	results := make(chan result, n)
	for i := 1; i <= n; i++ {
		into := ts.path(fmt.Sprintf("star%d", i))
		if err := os.Mkdir(into, 0o755); err != nil {
			return 0, err
		}
		defer os.RemoveAll(into)
		go func() {
			s, err := tcp.fetch(ctx, ts, 0, i, file, into)
			results <- result{s, err}
		}()
	}
	longest, errs := 0.0, []error{}
	for range n {
		r := <-results
		longest, errs = max(longest, r.s), append(errs, r.err)
	}
	return longest, errors.Join(errs...)
}

// fanout is a transfer from one source to many hosts. The benchmark coordinates the transfer with
// the same FetchTracker that an llmos server uses.
type fanout struct {
	testbed    *testbed
	file       string
	tracker    replication.FetchTracker
	nodes      map[string]*node
	events     chan nodeEvent
	complete   map[string]bool // live nodes that have the whole file
	stopSource func()          // kills the source process
	began      time.Time
}

// node is a receiving host and its relay process.
type node struct {
	host           int
	cmd            *exec.Cmd
	stdin          io.WriteCloser
	progress       relayProgress
	completedAfter time.Duration // time from the start of the transfer to completion; 0 while fetching
}

type nodeEvent struct {
	node     string
	cmd      *exec.Cmd // reporting process, to tell a restarted node from its killed predecessor
	progress relayProgress
	exited   bool
}

// faultInjector injects a failure into a running transfer. The function is called repeatedly until
// it returns true to report that the failure was injected.
type faultInjector func(s *fanout) (bool, error)

func nodeName(i int) string { return fmt.Sprintf("n%d", i) }

func (ts *testbed) runFanout(ctx context.Context, n int, file string, happens faultInjector) (*fanout, error) {
	ctx, cancel := context.WithTimeout(ctx, fanoutTimeout)
	defer cancel()
	stop, err := llmosMethod("llmos").serve(ts, 0, file)
	if err != nil {
		return nil, err
	}
	s := &fanout{testbed: ts, file: file, nodes: map[string]*node{}, events: make(chan nodeEvent, 64), complete: map[string]bool{"source": true}, stopSource: stop}
	defer s.close()
	for i := 1; i <= n; i++ {
		if err := s.startRelay(i); err != nil {
			return nil, err
		}
	}
	s.began = time.Now()
	for i := 1; i <= n; i++ {
		if err := s.beginFetch(nodeName(i)); err != nil {
			return nil, err
		}
	}
	return s, s.coordinate(ctx, happens)
}

// startRelay starts the relay process on host i. A restarted relay reuses its previous directory.
func (f *fanout) startRelay(i int) error {
	dir := f.testbed.path(nodeName(i))
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	cmd := hostCommand(i, selfPath, "peer", "relay", nodeName(i), fmt.Sprintf("%s:%d", hostIP(i), peerPort), f.file, dir)
	cmd.Stderr = os.Stderr
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
		return err
	}
	lines := bufio.NewScanner(out)
	if !lines.Scan() || lines.Text() != "ready" {
		return fmt.Errorf("node %d did not start: %q", i, lines.Text())
	}
	f.nodes[nodeName(i)] = &node{host: i, cmd: cmd, stdin: in}
	go func() {
		for lines.Scan() {
			var t relayProgress
			if json.Unmarshal(lines.Bytes(), &t) == nil {
				f.events <- nodeEvent{node: nodeName(i), cmd: cmd, progress: t}
			}
		}
		f.events <- nodeEvent{node: nodeName(i), cmd: cmd, exited: true}
	}()
	return nil
}

// beginFetch signals a node to start fetching. The node responds with its first progress report.
func (f *fanout) beginFetch(name string) error {
	_, err := fmt.Fprintln(f.nodes[name].stdin, "begin")
	return err
}

// reportProgress passes a node's latest progress to the tracker and sends the resulting source
// assignments to the nodes.
func (f *fanout) reportProgress(name string) error {
	t := f.nodes[name].progress
	var holders []string
	for holder := range f.complete {
		holders = append(holders, holder)
	}
	slices.Sort(holders)
	return f.sendAssignments(f.tracker.RecordFetch(replication.FetchReport{Node: name, Digest: f.file, DoneBytes: t.Done, Rate: t.Rate, Failing: t.Failing}, holders))
}

func (f *fanout) sendAssignments(orders []replication.SourceAssignment) error {
	for _, o := range orders {
		var words []string
		for _, source := range o.Sources {
			i := 0
			if n := f.nodes[source]; n != nil {
				i = n.host
			}
			words = append(words, fmt.Sprintf("%s=%s:%d", source, hostIP(i), peerPort))
		}
		if n := f.nodes[o.Node]; n != nil && n.completedAfter == 0 {
			if _, err := fmt.Fprintln(n.stdin, strings.Join(words, " ")); err != nil {
				return fmt.Errorf("tell %s its sources: %w", o.Node, err)
			}
		}
	}
	return nil
}

// coordinate handles node events until the fault, if any, has been injected and every node has the
// whole file.
func (f *fanout) coordinate(ctx context.Context, happens faultInjector) error {
	for !f.done() || happens != nil {
		if happens != nil {
			happened, err := happens(f)
			if err != nil {
				return err
			}
			if happened {
				happens = nil
				continue
			}
		}
		select {
		case n := <-f.events:
			if err := f.handleEvent(n); err != nil {
				return err
			}
		case <-ctx.Done():
			return fmt.Errorf("%w: %s", ctx.Err(), f.progressSummary())
		}
	}
	return nil
}

func (f *fanout) handleEvent(n nodeEvent) error {
	at := f.nodes[n.node]
	if at == nil || at.cmd != n.cmd {
		return nil // stale event from a killed process
	}
	if n.exited {
		return fmt.Errorf("node %s has ended", n.node)
	}
	at.progress = n.progress
	if n.progress.Seconds == 0 {
		return f.reportProgress(n.node)
	}
	at.completedAfter = time.Since(f.began)
	f.complete[n.node] = true
	return f.sendAssignments(f.tracker.EndFetch(n.node, f.file, true))
}

func (f *fanout) done() bool {
	for _, n := range f.nodes {
		if n.completedAfter == 0 {
			return false
		}
	}
	return true
}

// completionSeconds returns the time in seconds that the slowest node took to fetch the whole file.
func (f *fanout) completionSeconds() (last float64) {
	for _, n := range f.nodes {
		last = max(last, n.completedAfter.Seconds())
	}
	return last
}

func (f *fanout) progressSummary() string {
	var out []string
	for name, n := range f.nodes {
		out = append(out, fmt.Sprintf("%s has %d MiB", name, n.progress.Done>>20))
	}
	slices.Sort(out)
	return strings.Join(out, ", ")
}

// kill simulates the loss of a host by killing the node's process.
func (f *fanout) kill(name string) error {
	n := f.nodes[name]
	delete(f.nodes, name)
	delete(f.complete, name)
	_ = n.cmd.Process.Kill()
	_ = n.cmd.Wait()
	return f.sendAssignments(f.tracker.RemoveNode(name))
}

func (f *fanout) close() {
	for name, n := range f.nodes {
		_ = n.cmd.Process.Kill()
		_ = n.cmd.Wait()
		_ = os.RemoveAll(f.testbed.path(name))
	}
	f.stopSource()
}
