package collective

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// tamperingProxy is a proxy between two ranks that corrupts the frames that the dialing rank sends.
// It distinguishes frames from the preceding TLS records by their first byte.
type tamperingProxy struct {
	to     string
	tamper func(n int, frame []byte) [][]byte // returns what to send instead of frame n; nil closes the connection
}

const (
	minTLSRecordType     = 20 // the lowest TLS record type, which is above every frame kind
	tlsRecordHeaderBytes = 5
)

func (w *tamperingProxy) serve(l net.Listener) {
	for {
		down, err := l.Accept()
		if err != nil {
			return
		}
		up, err := net.Dial("tcp", w.to)
		if err != nil {
			down.Close()
			continue
		}
		go w.proxyConn(up.(*net.TCPConn), down.(*net.TCPConn))
	}
}

// proxyConn copies data in both directions until both have ended. Closing one direction leaves the
// other open, as on a real network, so a rank's last message still arrives.
func (w *tamperingProxy) proxyConn(up, down *net.TCPConn) {
	defer up.Close()
	defer down.Close()
	var both sync.WaitGroup
	both.Go(func() {
		_, _ = io.Copy(down, up)
		down.CloseWrite()
	})
	both.Go(func() {
		w.forwardFrames(up, down)
		up.CloseWrite()
	})
	both.Wait()
}

func (w *tamperingProxy) forwardFrames(to io.Writer, from io.ReadCloser) {
	for n := 0; ; {
		head := make([]byte, tlsRecordHeaderBytes)
		if _, err := io.ReadFull(from, head); err != nil {
			return
		}
		rest := int(binary.BigEndian.Uint16(head[3:]))
		if plain := head[0] < minTLSRecordType; plain {
			head = append(head, make([]byte, headerBytes-tlsRecordHeaderBytes)...)
			if _, err := io.ReadFull(from, head[tlsRecordHeaderBytes:]); err != nil {
				return
			}
			rest = int(binary.BigEndian.Uint32(head[16:])) + gcmTagBytes
		}
		frame := append(head, make([]byte, rest)...)
		if _, err := io.ReadFull(from, frame[len(head):]); err != nil {
			return
		}
		out := [][]byte{frame}
		if frame[0] < minTLSRecordType {
			out = w.tamper(n, frame)
			n++
		}
		for _, f := range out {
			if _, err := to.Write(f); err != nil {
				return
			}
		}
		if out == nil {
			from.Close()
			return
		}
	}
}

// TestTamperedFramesAbortCollective modifies, truncates, repeats, drops or reorders a frame. The
// collective must fail with an error that names the sending rank, and must never return a wrong
// sum.
func TestTamperedFramesAbortCollective(t *testing.T) {
	const at = 2 // the frame to corrupt; later frames follow without waiting for a response
	flip := func(where func(frame []byte) int) func(int, []byte) [][]byte {
		return func(n int, frame []byte) [][]byte {
			if n == at {
				frame[where(frame)] ^= 1
			}
			return [][]byte{frame}
		}
	}
	var buffer []byte
	const damaged = "sent invalid data during all-reduce "
	for _, c := range []struct {
		name   string
		tamper func(n int, frame []byte) [][]byte
		want   string
	}{
		{"a bit of a header", flip(func([]byte) int { return 15 }), damaged},
		{"a header of 4 GiB", func(n int, frame []byte) [][]byte {
			if n == at {
				frame[16] = 0xff
			}
			return [][]byte{frame}
		}, damaged + "1: corrupt frame: the payload is 42"},
		{"a bit of a value", flip(func([]byte) int { return headerBytes + 1000 }), damaged},
		{"a bit of the seal", flip(func(frame []byte) int { return len(frame) - 1 }), damaged},
		{"twice", func(n int, frame []byte) [][]byte {
			if n == at {
				return [][]byte{frame, frame}
			}
			return [][]byte{frame}
		}, damaged},
		{"left out", func(n int, frame []byte) [][]byte {
			if n == at {
				return [][]byte{}
			}
			return [][]byte{frame}
		}, damaged},
		{"one from before", func(n int, frame []byte) [][]byte {
			if n == 0 {
				buffer = slices.Clone(frame)
			}
			if n == at {
				return [][]byte{buffer}
			}
			return [][]byte{frame}
		}, damaged},
		{"in the place of the next", func(n int, frame []byte) [][]byte {
			switch n {
			case at:
				buffer = slices.Clone(frame)
				return [][]byte{}
			case at + 1:
				return [][]byte{frame, buffer}
			}
			return [][]byte{frame}
		}, damaged},
		{"cut", func(n int, frame []byte) [][]byte {
			if n > at {
				return nil
			}
			return [][]byte{frame}
		}, "closed its connection during all-reduce "},
	} {
		t.Run(c.name, func(t *testing.T) {
			configs := newGroupConfigs(t, 2)
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close()
			go (&tamperingProxy{to: configs[0].Listener.Addr().String(), tamper: c.tamper}).serve(l)
			configs[1].MasterPort = l.Addr().(*net.TCPAddr).Port
			groups := joinAllRanks(t, configs)
			errs := make([]error, 2)
			runConcurrently(2, func(i int) {
				for round := range uint64(10) {
					data := randomVectors(round, 2, 6*chunkElements)
					want := serialSum(data)
					if errs[i] = groups[i].AllReduce(context.Background(), data[i]); errs[i] != nil {
						return
					}
					if err := compareBits(data[i], want); err != nil {
						t.Errorf("AllReduce() on rank %d returned a wrong sum in round %d: %v", i, round, err)
					}
				}
			})
			for i, err := range errs {
				var fault *RankError
				if !errors.As(err, &fault) || fault.Rank != 1 && c.want == damaged || !strings.Contains(err.Error(), c.want) {
					t.Errorf("AllReduce() on rank %d returned %v, want a RankError that contains %q", i, err, c.want)
				}
			}
		})
	}
}

// TestSlowlySendingRankCausesStallTimeout checks that a rank that sends one byte at a time times
// out as quickly as a rank that sends nothing.
func TestSlowlySendingRankCausesStallTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		here, there := net.Pipe()
		ended := make(chan struct{})
		defer func() { here.Close(); <-ended }()
		go func() {
			defer close(ended)
			for _, b := range (frameHeader{kind: kindPart, op: opAllReduce, length: 4 * chunkElements}).appendTo(nil) {
				if _, err := there.Write([]byte{b}); err != nil {
					return
				}
				time.Sleep(time.Minute)
			}
		}()
		seal, err := newFrameCipher(testKey(1)[:frameKeyBytes])
		if err != nil {
			t.Fatal(err)
		}
		trial := newGroup(Config{Job: "charlm-1", Epoch: 1, World: 2}).newFailureMonitor(opAllReduce, 0)
		begun := time.Now()
		if _, _, ok := trial.readFrame(&peerConn{raw: here, rank: 1, decrypter: seal}, opAllReduce, 0); ok || time.Since(begun) != defaultStallTimeout {
			t.Errorf("readFrame() from a slow sender returned ok = %v after %s, want false after %s", ok, time.Since(begun), defaultStallTimeout)
		}
		if err := trial.rootCause(); err == nil || err.Error() != "rank 1 of job charlm-1 (epoch 1) did not respond for 2m0s during all-reduce 0" {
			t.Error(err)
		}
	})
}

// TestRelayedFailureNamesFailedRankAndReporter checks the error of a rank that learns of a failure
// from a third rank, before it observes that failure itself.
func TestRelayedFailureNamesFailedRankAndReporter(t *testing.T) {
	groups := joinAllRanks(t, newGroupConfigs(t, 3))
	var reporter sync.WaitGroup
	defer reporter.Wait()
	reporter.Go(func() {
		if err := groups[0].Abort(&RankError{Rank: 1, Problem: "closed its connection", During: "collective 5"}); err != nil {
			t.Error(err)
		}
	})

	err := groups[2].Barrier(t.Context())
	const want = "rank 1 of job charlm-1 (epoch 1) closed its connection during collective 5 (reported by rank 0)"
	if err == nil || err.Error() != want {
		t.Errorf("Barrier() on rank 2 returned %v, want %q", err, want)
	}
}
