package swarm

import (
	"bufio"
	"context"
	"errors"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/transport"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

// TestSlowlySendingSourceTimesOut covers a source that sends one byte at a time, so that its
// connection is never idle. The deadlines for a frame's header and payload must still end the
// connection.
func TestSlowlySendingSourceTimesOut(t *testing.T) {
	sealer := newSealersByMode(t)["sealed"]
	frame := sealFrame(sealer, frameHeader{kind: kindChunk, size: 1000}, chunk.Digest{}, make([]byte, 1000))
	for _, c := range []struct {
		name   string
		atOnce int // bytes sent before the source slows down
		within time.Duration
	}{{"its header", 0, idleTimeout}, {"its payload", headerBytes, frameTimeout}} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				here, there := net.Pipe()
				ended := make(chan struct{})
				defer func() { here.Close(); <-ended }()
				go func() {
					defer close(ended)
					_, err := there.Write(frame[:c.atOnce])
					for at := c.atOnce; err == nil; at++ {
						time.Sleep(time.Second)
						_, err = there.Write(frame[at : at+1])
					}
				}()
				in := &downloadConn{sourceConn: &sourceConn{conn: &transport.BulkConn{Conn: here}, reader: bufio.NewReader(here)}}
				start := time.Now()
				if _, _, err := in.readFrame(); !errors.Is(err, os.ErrDeadlineExceeded) || time.Since(start) != c.within {
					t.Errorf("readFrame() from a slow source returned %v after %s, want ErrDeadlineExceeded after %s", err, time.Since(start), c.within)
				}
			})
		})
	}
}

// TestStalledReaderIsDroppedAndBuffersAreFreed covers a reader that requests all chunks but reads
// none. The source must prepare only a few chunks for it, then drop the connection and free those
// chunks.
func TestStalledReaderIsDroppedAndBuffersAreFreed(t *testing.T) {
	dir, data := t.TempDir(), make([]byte, 24<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data) // Random data cannot be compressed.
	if err := os.WriteFile(filepath.Join(dir, "w"), data, 0o644); err != nil {
		t.Fatal(err)
	}
	store, err := chunk.OpenStore(t.TempDir(), chunk.Limits{})
	if err != nil {
		t.Fatal(err)
	}
	m, err := dirtree.SavePath(context.Background(), store, filepath.Join(dir, "w"), dirtree.SaveOptions{})
	if err != nil {
		t.Fatal(err)
	}
	sealer, err := newFrameSealer(m.Digest(), []byte("0123456789abcdef"))
	if err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		s := New(Config{Store: store, Log: slog.New(slog.DiscardHandler), FrameCacheBytes: 4 << 20})
		content, err := store.Open(m.Digest())
		if err != nil {
			t.Fatal(err)
		}
		o := newUploadConn(s, &accessGrant{content: m.Digest(), sealer: sealer}, content, &pb.BulkHello{})
		here, there := net.Pipe()
		o.conn = &transport.BulkConn{Conn: here}
		ended := make(chan error, 1)
		start := time.Now()
		go func() { ended <- o.run(t.Context()) }()
		control := newControlStream(o.conn.Keys().Receive)
		if _, err := there.Write(control.appendFrame(nil, kindRequestChunks, 0, m.NumChunks())); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadFull(there, make([]byte, headerBytes)); err != nil { // Read only the start of a frame.
			t.Fatal(err)
		}
		synctest.Wait()
		if left := len(o.requested); left < m.NumChunks()-numCodecWorkers()-sendQueueDepth-1 {
			t.Errorf("the source prepared %d of %d chunks for a stalled reader, want no more than its workers and send queue hold", m.NumChunks()-left, m.NumChunks())
		}
		if err := <-ended; !errors.Is(err, os.ErrDeadlineExceeded) || time.Since(start) != frameTimeout {
			t.Errorf("the upload to a stalled reader returned %v after %s, want ErrDeadlineExceeded after %s", err, time.Since(start), frameTimeout)
		}
		if o.close(); s.cache.frames.Cost() != 0 || len(s.contentRefs) != 0 {
			t.Errorf("the source keeps %d cached bytes and %d transfers after close(), want 0 and 0",
				s.cache.frames.Cost(), len(s.contentRefs))
		}
	})
}
