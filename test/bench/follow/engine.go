package main

import (
	"bytes"
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/klauspost/compress/zstd"
	"golang.org/x/sync/errgroup"

	"llmos/test/harness/rig/wires"
)

// This file has the replica's program, and the two methods with which llmos is compared. Neither method
// verifies the data or waits for the disk.

const blockBytes = 4 << 20

func servedFile(i int) string { return filepath.Join(os.Getenv("LLMOS_WEIGHTS"), fileName(i)) }

// receivedFile returns the path to which the other methods write a file.
func receivedFile(i int) string {
	return filepath.Join(os.TempDir(), fmt.Sprintf("received-%d-%d", os.Getpid(), i))
}

// runEngine serves /reload for llmos, and /full and /xor for the other methods. Loading means reading the files.
func runEngine() error {
	var duringPause int64
	handle := func(path string, do func(file int, body io.Reader) (int64, error)) {
		http.HandleFunc(path, func(w http.ResponseWriter, r *http.Request) {
			file, _ := strconv.Atoi(r.PathValue("file"))
			n, err := do(file, r.Body)
			if err != nil {
				w.WriteHeader(http.StatusInternalServerError)
			}
			fmt.Fprintln(w, n, err)
		})
	}
	handle("/reload", func(int, io.Reader) (int64, error) {
		before, _, err := wires.Counters(os.Getpid(), "eth0")
		loadErr := load(io.Discard, servedFile)
		after, _, _ := wires.Counters(os.Getpid(), "eth0")
		duringPause = after - before
		return 0, errors.Join(err, loadErr)
	})
	handle("/pause", func(int, io.Reader) (int64, error) { return duringPause, nil })
	handle("/checksum", func(int, io.Reader) (int64, error) {
		sum := crc32.NewIEEE()
		err := load(sum, servedFile)
		return int64(sum.Sum32()), err
	})
	handle("/full/{file}", func(file int, body io.Reader) (int64, error) {
		return receive(file, func(to io.Writer) error { _, err := io.CopyBuffer(to, body, make([]byte, blockBytes)); return err })
	})
	handle("/xor/{file}", func(file int, body io.Reader) (int64, error) {
		return receive(file, func(to io.Writer) error { return applyXOR(to, servedFile(file), body) })
	})
	handle("/load", func(int, io.Reader) (int64, error) { return 0, load(io.Discard, receivedFile) })
	handle("/remove", func(int, io.Reader) (_ int64, err error) {
		for i := range numFiles {
			err = errors.Join(err, os.Remove(receivedFile(i)))
		}
		return 0, err
	})
	return (&http.Server{Addr: ":" + os.Getenv("LLMOS_PORT_HTTP"), ReadHeaderTimeout: time.Minute}).ListenAndServe()
}

// load copies all files of a version to w.
func load(w io.Writer, path func(i int) string) error {
	buf := make([]byte, blockBytes)
	for i := range numFiles {
		f, err := os.Open(path(i))
		if err != nil {
			return err
		}
		_, err = io.CopyBuffer(struct{ io.Writer }{w}, struct{ io.Reader }{f}, buf)
		if err := errors.Join(err, f.Close()); err != nil {
			return err
		}
	}
	return nil
}

// receive writes a file of a version, and returns the CPU time in nanoseconds.
func receive(file int, write func(io.Writer) error) (int64, error) {
	f, err := os.Create(receivedFile(file))
	if err != nil {
		return 0, err
	}
	before := ownCPU()
	err = errors.Join(write(struct{ io.Writer }{f}), f.Close())
	return int64(ownCPU() - before), err
}

func applyXOR(to io.Writer, oldPath string, delta io.Reader) error {
	old, err := os.Open(oldPath)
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

// measureBaseline sends the results of encode to all replicas at once. It encodes the next file while the
// replicas receive the previous file.
func measureBaseline(ctx context.Context, addrs []string, path string, encode func(file int) ([]byte, error)) (cost, error) {
	var c cost
	var engineCPU atomic.Int64
	var calls errgroup.Group
	callAll := func(path string, body []byte) {
		for _, addr := range addrs {
			calls.Go(func() error {
				ns, err := callEngine(ctx, addr, path, body)
				engineCPU.Add(ns)
				return err
			})
		}
	}
	start := time.Now()
	cpu := ownCPU()
	for file := range numFiles {
		data, err := encode(file)
		if err := errors.Join(err, calls.Wait()); err != nil {
			return c, err
		}
		c.bytes += int64(len(data))
		callAll(fmt.Sprintf("%s/%d", path, file), data)
	}
	if err := calls.Wait(); err != nil {
		return c, err
	}
	callAll("/load", nil)
	if err := calls.Wait(); err != nil {
		return c, err
	}
	c.wall = time.Since(start)
	c.cpu = ownCPU() - cpu + time.Duration(engineCPU.Load())
	callAll("/remove", nil)
	return c, calls.Wait()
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
