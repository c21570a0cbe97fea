package main

import (
	"bytes"
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/klauspost/compress/zstd"
	"golang.org/x/sync/errgroup"

	"llmos/test/rig/wires"
)

// This file has the replica's program, and the two methods with which llmos is compared. Neither method
// verifies the data or waits for the disk.

const blockBytes = 4 << 20

func servedFile() string { return filepath.Join(os.Getenv("LLMOS_WEIGHTS"), "model.safetensors") }

// runEngine serves /reload for llmos, and /full and /xor for the other methods. Loading means reading the file.
func runEngine() error {
	var duringPause int64
	handle := func(path string, do func(body io.Reader) (int64, error)) {
		http.HandleFunc(path, func(w http.ResponseWriter, r *http.Request) {
			n, err := do(r.Body)
			if err != nil {
				w.WriteHeader(http.StatusInternalServerError)
			}
			fmt.Fprintln(w, n, err)
		})
	}
	handle("/reload", func(io.Reader) (int64, error) {
		before, _, err := wires.Counters(os.Getpid(), "eth0")
		loadErr := load(servedFile())
		after, _, _ := wires.Counters(os.Getpid(), "eth0")
		duringPause = after - before
		return 0, errors.Join(err, loadErr)
	})
	handle("/pause", func(io.Reader) (int64, error) { return duringPause, nil })
	handle("/full", func(body io.Reader) (int64, error) {
		return receive(func(to io.Writer) error { _, err := io.CopyBuffer(to, body, make([]byte, blockBytes)); return err })
	})
	handle("/xor", func(body io.Reader) (int64, error) {
		return receive(func(to io.Writer) error { return applyXOR(to, body) })
	})
	return (&http.Server{Addr: ":" + os.Getenv("LLMOS_PORT_HTTP"), ReadHeaderTimeout: time.Minute}).ListenAndServe()
}

func load(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = io.CopyBuffer(struct{ io.Writer }{io.Discard}, struct{ io.Reader }{f}, make([]byte, blockBytes))
	return err
}

// receive writes a version to a file and loads the file. It returns the CPU time of the writing, in nanoseconds.
func receive(write func(io.Writer) error) (int64, error) {
	f, err := os.CreateTemp("", "")
	if err != nil {
		return 0, err
	}
	defer os.Remove(f.Name())
	before := ownCPU()
	err = errors.Join(write(struct{ io.Writer }{f}), f.Close())
	return int64(ownCPU() - before), errors.Join(err, load(f.Name()))
}

func applyXOR(to io.Writer, delta io.Reader) error {
	old, err := os.Open(servedFile())
	if err != nil {
		return err
	}
	defer old.Close()
	decoder, err := zstd.NewReader(delta)
	if err != nil {
		return err
	}
	defer decoder.Close()
	for a, b := make([]byte, blockBytes), make([]byte, blockBytes); ; {
		n, err := io.ReadFull(old, a)
		if n == 0 && errors.Is(err, io.EOF) {
			return nil
		}
		if _, err := io.ReadFull(decoder, b[:n]); err != nil {
			return err
		}
		if _, err := to.Write(a[:subtle.XORBytes(a, a[:n], b[:n])]); err != nil {
			return err
		}
	}
}

// encodeXOR compresses the XOR of two versions with zstd level 1.
func encodeXOR(old, next []byte) ([]byte, error) {
	var out bytes.Buffer
	encoder, err := zstd.NewWriter(&out, zstd.WithEncoderLevel(zstd.SpeedFastest))
	block := make([]byte, blockBytes)
	for at := 0; at < len(next) && err == nil; at += blockBytes {
		end := min(at+blockBytes, len(next))
		_, err = encoder.Write(block[:subtle.XORBytes(block, old[at:end], next[at:end])])
	}
	if err != nil {
		return nil, err
	}
	err = encoder.Close()
	return out.Bytes(), err
}

// measureBaseline sends the result of encode to all replicas at once.
func measureBaseline(ctx context.Context, addrs []string, path string, encode func() ([]byte, error)) (cost, error) {
	start, cpu := time.Now(), ownCPU()
	data, err := encode()
	if err != nil {
		return cost{}, err
	}
	var all errgroup.Group
	spent := make([]int64, len(addrs))
	for i, addr := range addrs {
		all.Go(func() (err error) { spent[i], err = callEngine(ctx, addr, path, data); return err })
	}
	err = all.Wait()
	c := cost{bytes: int64(len(data)), wall: time.Since(start), cpu: ownCPU() - cpu}
	for _, ns := range spent {
		c.cpu += time.Duration(ns)
	}
	return c, err
}

func callEngine(ctx context.Context, addr, path string, body []byte) (n int64, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+addr+path, bytes.NewReader(body))
	if err != nil {
		return 0, err
	}
	resp, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(resp.Body)
	if _, err := fmt.Sscan(string(text), &n); err != nil || resp.StatusCode != http.StatusOK {
		return 0, fmt.Errorf("POST %s: %s", path, text)
	}
	return n, nil
}

func ownCPU() time.Duration {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage)
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
