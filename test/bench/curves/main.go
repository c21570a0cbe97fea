// Command curves trains two language models, charlm and deploy/jobs/language, on two hosts with
// every gradient codec. It plots the losses of all runs in one chart. A lossy codec is worthwhile
// only if its curve matches that of exact gradients. The hosts are network namespaces, so the
// command needs root. Run it with `make bench-curves`.
package main

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"

	"llmos/cmd/llmos/plot"
	"llmos/test/harness/rig/wires"
)

const (
	worldSize = 2
	window    = 20 // steps averaged into one point of a curve
)

var codecs = []string{"none", "bf16", "int8", "topk"}

// job is a training program that accepts --compress.
type job struct {
	name    string
	command []string
	heldOut *regexp.Regexp // extracts the held-out loss from the output
}

// runResult is the result of one training run.
type runResult struct {
	Job     string    `json:"job"`
	Codec   string    `json:"codec"`
	HeldOut float64   `json:"held_out_loss"`
	Ratio   float64   `json:"of_exact"` // HeldOut divided by the held-out loss with exact gradients
	Steps   []float64 `json:"steps"`
	Losses  []float64 `json:"losses"` // mean loss of the window that ends at each of Steps
}

func main() {
	bin := flag.String("bin", "bin", "folder of the built programs")
	python := flag.String("python", "/usr/bin/python3", "a Python that has torch")
	out := flag.String("out", ".", "folder for curves.svg, curves.png and curves.json")
	steps := flag.Int("steps", 300, "steps of each training")
	isolated := flag.Bool(strings.TrimPrefix(wires.Flag, "-"), false, "set by the program itself")
	flag.Parse()
	if !*isolated {
		if err := wires.CheckSupport(); err != nil {
			fmt.Fprintln(os.Stderr, "bench-curves:", err)
			os.Exit(1)
		}
		os.Exit(wires.Reexec())
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := trainAll(ctx, *bin, *python, *out, strconv.Itoa(*steps)); err != nil {
		fmt.Fprintln(os.Stderr, "bench-curves:", err)
		os.Exit(1)
	}
}

func trainAll(ctx context.Context, bin, python, out, steps string) error {
	hosts := []wires.Host{{Name: "curve0", IP: "10.77.0.2"}, {Name: "curve1", IP: "10.77.0.3"}}
	if _, err := wires.New(hosts); err != nil {
		return err
	}
	jobs := []job{
		{"charlm", []string{filepath.Join(bin, "charlm"), "-steps", steps, "-sample", "0", "-batch", "128"}, regexp.MustCompile(`"held_out_loss":([0-9.]+)`)},
		{"PyTorch", []string{python, "deploy/jobs/language/train.py", "--steps", steps}, regexp.MustCompile(`held-out loss ([0-9.]+)`)},
	}
	var runs []runResult
	for _, j := range jobs {
		var exact float64
		for _, codec := range codecs {
			r, err := j.train(ctx, hosts, bin, codec)
			if err != nil {
				return fmt.Errorf("%s with %s: %w", j.name, codec, err)
			}
			exact = cmp.Or(exact, r.HeldOut)
			r.Ratio = r.HeldOut / exact
			fmt.Printf("%-8s %-5s held-out loss %.4f, %.4f of exact\n", r.Job, r.Codec, r.HeldOut, r.Ratio)
			runs = append(runs, r)
		}
	}
	text, err := json.MarshalIndent(runs, "", " ")
	if err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(out, "curves.json"), append(text, '\n'), 0o644); err != nil {
		return err
	}
	return plotCurves(runs, out)
}

// plotCurves writes one chart of all curves as SVG and PNG.
func plotCurves(runs []runResult, out string) error {
	var bands []plot.Band
	for _, r := range runs {
		bands = append(bands, plot.Band{Name: fmt.Sprintf("%s %s (%.3f)", r.Job, r.Codec, r.HeldOut), X: r.Steps, Mean: r.Losses, Lo: r.Losses, Hi: r.Losses})
	}
	for _, ext := range []string{"svg", "png"} {
		err := plot.WriteBandChart("Training by exact and by compressed gradients (held-out loss)", "step", "nats a character", bands, nil, filepath.Join(out, "curves."+ext))
		if err != nil {
			return err
		}
	}
	return nil
}

// train runs the job with one rank on each host.
func (j job) train(ctx context.Context, hosts []wires.Host, bin, codec string) (runResult, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	dir, err := os.MkdirTemp("", "llmos-curves-")
	if err != nil {
		return runResult{}, err
	}
	defer os.RemoveAll(dir)
	secret := make([]byte, 32)
	rand.Read(secret)
	key := filepath.Join(dir, "key")
	if err := os.WriteFile(key, []byte(hex.EncodeToString(secret)), 0o600); err != nil {
		return runResult{}, err
	}
	bin, err = filepath.Abs(bin)
	if err != nil {
		return runResult{}, err
	}
	outputs, errs := make([]bytes.Buffer, worldSize), make(chan error, worldSize)
	for rank := range worldSize {
		args := append(wires.CommandPrefix(hosts[rank].Name), append(j.command, "--compress", codec)...)
		cmd := exec.CommandContext(ctx, args[0], args[1:]...)
		cmd.Stdout, cmd.Stderr = &outputs[rank], os.Stderr
		cmd.Env = append(os.Environ(), "RANK="+strconv.Itoa(rank), "WORLD_SIZE="+strconv.Itoa(worldSize), "LOCAL_RANK=0", "LOCAL_WORLD_SIZE=1",
			"MASTER_ADDR="+hosts[0].IP, "MASTER_PORT=29500", "GLOO_SOCKET_IFNAME=eth0", "LLMOS_JOB_ID=curves-1", "LLMOS_EPOCH=1",
			"LLMOS_JOB_DIR="+dir, "LLMOS_ATTEMPT_KEY_FILE="+key, "LLMOS_PROGRAM="+filepath.Join(bin, "llmos"),
			"PYTHONPATH=agent/sdk/python/src", "PYTHONDONTWRITEBYTECODE=1")
		go func() {
			err := cmd.Run()
			if err != nil {
				cancel() // the other rank would wait for the failed rank
			}
			errs <- err
		}()
	}
	for range worldSize {
		if e := <-errs; e != nil && err == nil {
			err = e
		}
	}
	if err != nil {
		return runResult{}, fmt.Errorf("%w; rank 0 said: %.500s", err, outputs[0].String())
	}
	return j.parseOutput(codec, outputs[0].String())
}

var lossPattern = regexp.MustCompile(`^@llmos step=([0-9]+) .*loss=([0-9.]+)`)

// parseOutput extracts the losses from the output of rank 0.
func (j job) parseOutput(codec, text string) (runResult, error) {
	r := runResult{Job: j.name, Codec: codec}
	sum, count := 0.0, 0.0
	for lines := bufio.NewScanner(strings.NewReader(text)); lines.Scan(); {
		m := lossPattern.FindStringSubmatch(lines.Text())
		if m == nil {
			continue
		}
		step, err1 := strconv.Atoi(m[1])
		loss, err2 := strconv.ParseFloat(m[2], 64)
		if err := errors.Join(err1, err2); err != nil {
			return runResult{}, err
		}
		sum, count = sum+loss, count+1
		if step%window == 0 { // charlm reports every tenth step, which includes the last step of each window
			r.Steps, r.Losses = append(r.Steps, float64(step)), append(r.Losses, sum/count)
			sum, count = 0, 0
		}
	}
	m := j.heldOut.FindStringSubmatch(text)
	if m == nil || len(r.Losses) == 0 {
		return runResult{}, fmt.Errorf("rank 0 told no losses: %.500s", text)
	}
	var err error
	r.HeldOut, err = strconv.ParseFloat(m[1], 64)
	return r, err
}
