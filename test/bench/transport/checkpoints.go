package main

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"llmos/deploy/jobs/charlm/trainer"
	"llmos/test/bench/stats"
	"llmos/test/bench/weights"
	"llmos/transport"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
	"llmos/transport/swarm"
)

const (
	seriesLength       = 10
	stepsPerCheckpoint = 20   // training steps between checkpoints
	batchSize          = 16   // samples per step
	learningRate       = 1e-3 // initial learning rate, which decays to zero on a cosine schedule
	seriesMbit         = 100
	seriesFile         = "model.safetensors"
)

// trainCheckpoints trains a small real model and returns the checkpoint directories in step order.
func (ts *testbed) trainCheckpoints(ctx context.Context, bf16 bool) ([]string, error) {
	text, err := trainer.LoadCorpus([]string{"README.md", "CONTRIBUTING.md", "transport", "agent"})
	if err != nil {
		return nil, fmt.Errorf("read the text to learn (run this in the repository): %w", err)
	}
	shape := trainer.Shape{Vocab: trainer.VocabSize, Context: 16, Embed: 24, Hidden: 2048}
	net, err := trainer.NewNet(shape, 1)
	if err != nil {
		return nil, err
	}
	adam, grad := trainer.NewAdam(shape.NumParams()), make([]float32, shape.NumParams())
	var out []string
	for step := 1; len(out) < seriesLength; step++ {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		clear(grad)
		for i := range batchSize {
			at := (step*7919 + i*104729) % (len(text.Text) - shape.Context - 1)
			net.AccumulateGradient(grad, text.Text[at:at+shape.Context], text.Text[at+shape.Context])
		}
		for i := range grad {
			grad[i] /= batchSize
		}
		adam.Step(net.Params, grad, step, learningRate*(1+math.Cos(math.Pi*float64(step)/(seriesLength*stepsPerCheckpoint+1)))/2)
		if step%stepsPerCheckpoint == 0 {
			dir := ts.path(fmt.Sprintf("step-%d-%v", step, bf16))
			if err := errors.Join(os.Mkdir(dir, 0o755), os.WriteFile(filepath.Join(dir, seriesFile), encodeSafetensors(net.Params, bf16), 0o644)); err != nil {
				return nil, err
			}
			out = append(out, dir)
		}
	}
	return out, nil
}

func encodeSafetensors(params []float32, bf16 bool) []byte {
	if bf16 {
		out := []byte(weights.SafetensorsHeader("BF16", len(params), 2*len(params)))
		for _, p := range params {
			out = binary.LittleEndian.AppendUint16(out, uint16((math.Float32bits(p)+0x8000)>>16))
		}
		return out
	}
	out := []byte(weights.SafetensorsHeader("F32", len(params), 4*len(params)))
	for _, p := range params {
		out = binary.LittleEndian.AppendUint32(out, math.Float32bits(p))
	}
	return out
}

// checkpointCost is the cost of transferring one checkpoint. The report contains the medians over a
// series, excluding the first checkpoint.
type checkpointCost struct {
	Bytes   float64            `json:"bytes"`
	Seconds float64            `json:"s"`
	Fewer   map[string]float64 `json:"times_fewer_bytes_than,omitempty"`
}

// benchCheckpoints transfers a series of checkpoints in order, so the receiver always has the
// previous checkpoint.
func benchCheckpoints(ctx context.Context, l *testbed) (any, error) {
	if err := l.setRateLimits(2, seriesMbit); err != nil {
		return nil, err
	}
	report := map[string]map[string]checkpointCost{}
	for _, kind := range []string{"bf16", "fp32"} {
		series, err := l.trainCheckpoints(ctx, kind == "bf16")
		if err != nil {
			return nil, err
		}
		ways := map[string]func(context.Context, []string) ([]checkpointCost, error){"llmos": l.llmosSeries, "full_tcp": l.tcpSeries}
		if _, err := exec.LookPath("rsync"); err == nil {
			ways["rsync_delta"] = l.rsyncSeries("--no-whole-file")
			ways["rsync_zstd"] = l.rsyncSeries("--whole-file", "--compress", "--compress-choice=zstd", "--compress-level=3")
		}
		report[kind] = map[string]checkpointCost{}
		for name, way := range ways {
			costs, err := way(ctx, series)
			if err != nil {
				return nil, fmt.Errorf("%s of %s: %w", name, kind, err)
			}
			report[kind][name] = medianCost(costs[1:])
		}
		ours := report[kind]["llmos"]
		ours.Fewer = map[string]float64{}
		for name, s := range report[kind] {
			if name != "llmos" {
				ours.Fewer[name] = s.Bytes / ours.Bytes
			}
			fmt.Printf("  %s, %d checkpoints %d steps apart, over %d Mbit/s: %-12s %9.0f bytes, %.3f s each\n", kind, seriesLength, stepsPerCheckpoint, seriesMbit, name, s.Bytes, s.Seconds)
		}
		report[kind]["llmos"] = ours
	}
	return report, nil
}

func medianCost(all []checkpointCost) checkpointCost {
	pick := func(f func(checkpointCost) float64) float64 {
		var v []float64
		for _, s := range all {
			v = append(v, f(s))
		}
		return stats.Median(v)
	}
	return checkpointCost{Bytes: pick(func(s checkpointCost) float64 { return s.Bytes }), Seconds: pick(func(s checkpointCost) float64 { return s.Seconds })}
}

// txBytes returns the number of bytes that the host's network interface has sent, including packet
// headers.
func txBytes(host string) (float64, error) {
	out, err := exec.Command("ip", "netns", "exec", host, "cat", "/sys/class/net/eth0/statistics/tx_bytes").Output()
	if err != nil {
		return 0, err
	}
	return strconv.ParseFloat(strings.TrimSpace(string(out)), 64)
}

// measureTransfer runs transfer and returns its duration and the bytes that the source host sent.
func measureTransfer(transfer func() (float64, error)) (checkpointCost, error) {
	before, err := txBytes(hostName(0))
	if err != nil {
		return checkpointCost{}, err
	}
	s, err := transfer()
	if err != nil {
		return checkpointCost{}, err
	}
	after, err := txBytes(hostName(0))
	return checkpointCost{Bytes: after - before, Seconds: s}, err
}

func (ts *testbed) tcpSeries(ctx context.Context, series []string) (out []checkpointCost, err error) {
	for _, dir := range series {
		cost, err := measureTransfer(func() (float64, error) {
			return ts.transferOnce(ctx, baselineMethods()[0], filepath.Join(dir, seriesFile))
		})
		if err != nil {
			return nil, err
		}
		out = append(out, cost)
	}
	return out, nil
}

// rsyncSeries returns a function that transfers a series with rsync, overwriting the previous
// checkpoint each time.
func (ts *testbed) rsyncSeries(flags ...string) func(context.Context, []string) ([]checkpointCost, error) {
	return func(ctx context.Context, series []string) (out []checkpointCost, err error) {
		into := ts.path("rsynced")
		if err := os.Mkdir(into, 0o755); err != nil {
			return nil, err
		}
		defer os.RemoveAll(into)
		for _, dir := range series {
			stop, err := serveRsync(ts, 0, filepath.Join(dir, seriesFile))
			if err != nil {
				return nil, err
			}
			args := append(slices.Clone(flags), fmt.Sprintf("rsync://%s:%d/files/%s", hostIP(0), rsyncPort, seriesFile), into+"/file")
			cost, err := measureTransfer(func() (float64, error) { return runTimed(ctx, hostCommand(1, "rsync", args...)) })
			stop()
			if err != nil {
				return nil, err
			}
			out = append(out, cost)
		}
		return out, nil
	}
}

// llmosSeries transfers the series to one receiver with llmos, in the same way that a job's
// checkpoints are replicated to a second node.
func (ts *testbed) llmosSeries(ctx context.Context, series []string) ([]checkpointCost, error) {
	if err := ts.ensureCA(); err != nil {
		return nil, err
	}
	store := ts.path("follower")
	defer os.RemoveAll(store)
	addr := fmt.Sprintf("%s:%d", hostIP(0), peerPort)
	stop, err := startServer(hostCommand(0, selfPath, append([]string{"peer", "keep", addr}, series...)...))
	if err != nil {
		return nil, err
	}
	defer stop()
	cmd := hostCommand(1, selfPath, append([]string{"peer", "follow", addr, store}, series...)...)
	cmd.Stderr = os.Stderr
	in, inErr := cmd.StdinPipe()
	lines, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
		return nil, err
	}
	defer func() { _ = cmd.Process.Kill(); _ = cmd.Wait() }()
	said := bufio.NewScanner(lines)
	var out []checkpointCost
	for range series {
		cost, err := measureTransfer(func() (float64, error) {
			if _, err := io.WriteString(in, "next\n"); err != nil {
				return 0, err
			}
			if !said.Scan() {
				return 0, errors.New("the follower has ended")
			}
			return strconv.ParseFloat(said.Text(), 64)
		})
		if err != nil {
			return nil, err
		}
		out = append(out, cost)
	}
	return out, ctx.Err()
}

// serveCheckpointsMain implements "peer keep ADDRESS DIR...", which adds the checkpoint directories
// to a store and serves the store.
func serveCheckpointsMain(args []string) error {
	files := filepath.Dir(args[1])
	m, err := newEndpoint(filepath.Join(files, caFile), filepath.Join(files, "keeper"), "source")
	if err != nil {
		return err
	}
	for _, dir := range args[1:] {
		manifest, err := dirtree.SavePath(context.Background(), m.store, filepath.Join(files, filepath.Base(dir)), dirtree.SaveOptions{})
		if err != nil {
			return err
		}
		if err := os.WriteFile(digestFile(dir), []byte(manifest.Digest().String()), 0o644); err != nil {
			return err
		}
	}
	port, err := transport.Listen(args[0], m.creds, m.swarm.Log)
	if err != nil {
		return err
	}
	return m.serve(port)
}

// fetchCheckpointsMain implements "peer follow ADDRESS STORE DIR...". For each line on standard
// input, it fetches the next checkpoint and prints the elapsed seconds.
func fetchCheckpointsMain(args []string) error {
	m, err := newEndpoint(filepath.Join(filepath.Dir(args[1]), caFile), args[1], "receiver")
	if err != nil {
		return err
	}
	next := bufio.NewScanner(os.Stdin)
	var before chunk.Digest
	for _, dir := range args[2:] {
		if !next.Scan() {
			return errors.New("nobody asked for more")
		}
		d, err := readDigest(dir)
		if err != nil {
			return err
		}
		ticket, err := m.signTicket(d, "receiver", contentKeys["llmos"], before)
		if err != nil {
			return err
		}
		began := time.Now()
		err = m.swarm.Fetch(context.Background(), swarm.FetchRequest{Ticket: ticket, Base: before, Sources: []swarm.Source{{NodeID: "source", Addr: args[0]}}})
		if err != nil {
			return err
		}
		fmt.Println(time.Since(began).Seconds())
		before = d
	}
	return nil
}
