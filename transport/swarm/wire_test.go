package swarm_test

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"llmos/transport/swarm"
)

const (
	plainMark    = 0x4c // the first byte after the connection leaves TLS
	headBytes    = 32   // size of a frame header
	lengthAt     = 12   // offset of the payload length in a frame header
	recordHead   = 5    // size of a TLS record header
	manifestKind = 2    // the frame kind of a piece of the manifest
)

// wire is a proxy between a source and its readers that can corrupt or delay the frames that pass
// through it.
type wire struct {
	net.Listener
	to string
	// harm receives each chunk and manifest frame, numbered from 0 across all connections, and
	// returns the data to send instead. If harm returns an error, the proxy sends that data and
	// then closes the connection.
	harm func(n int, frame []byte) ([][]byte, error)
	// harmRequest, if not nil, receives each frame from a receiver and returns the data to send
	// instead.
	harmRequest func(frame []byte) []byte
	// pace, if not nil, is called before each write and may block to slow the connection.
	pace func(bytes int)

	frames atomic.Int64
	bytes  atomic.Int64
	conns  atomic.Int64
	mu     sync.Mutex // held while harm runs
}

var errCut = errors.New("the wire is cut")

// through returns a Source that reaches the node through the proxy w.
func (n *node) through(w *wire) swarm.Source {
	n.rig.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		n.rig.Fatal(err)
	}
	w.Listener, w.to = l, n.addr
	n.rig.Cleanup(func() { _ = l.Close() })
	go w.serve()
	return swarm.Source{NodeID: n.id, Addr: l.Addr().String()}
}

func (w *wire) serve() {
	for {
		down, err := w.Accept()
		if err != nil {
			return
		}
		w.conns.Add(1)
		up, err := net.Dial("tcp", w.to)
		if err != nil {
			_ = down.Close()
			continue
		}
		plain := &atomic.Bool{}
		go func() {
			defer up.Close()
			defer down.Close()
			w.passRequests(up, down, plain)
		}()
		go func() {
			defer up.Close()
			defer down.Close()
			w.passFrames(down, up, plain)
		}()
	}
}

// passRequests forwards the receiver's data to the source, and sets plain when the receiver leaves
// TLS.
func (w *wire) passRequests(up, down net.Conn, plain *atomic.Bool) {
	in := bufio.NewReader(down)
	for {
		kind, err := in.Peek(1)
		if err != nil {
			return
		}
		if kind[0] == plainMark {
			plain.Store(true)
			if _, err := io.CopyN(up, in, 1); err == nil {
				w.harmRequests(up, in)
			}
			return
		}
		head, err := in.Peek(recordHead)
		if err != nil {
			return
		}
		if _, err := io.CopyN(up, in, recordHead+int64(binary.BigEndian.Uint16(head[3:]))); err != nil {
			return
		}
	}
}

func (w *wire) harmRequests(up io.Writer, in io.Reader) {
	for {
		frame, err := readFrame(in)
		if err != nil {
			return
		}
		if w.harmRequest != nil {
			frame = w.harmRequest(frame)
		}
		if _, err := up.Write(frame); err != nil {
			return
		}
	}
}

// passFrames forwards the source's data to the receiver. The source waits for the receiver's
// plainMark, so all data after that mark consists of frames instead of TLS records.
func (w *wire) passFrames(down, up net.Conn, plain *atomic.Bool) {
	buf := make([]byte, 64<<10)
	for {
		n, err := up.Read(buf)
		if err != nil {
			return
		}
		if plain.Load() {
			w.harmFrames(down, io.MultiReader(bytes.NewReader(buf[:n]), up))
			return
		}
		if _, err := down.Write(buf[:n]); err != nil {
			return
		}
	}
}

func (w *wire) harmFrames(down io.Writer, in io.Reader) {
	for {
		frame, err := readFrame(in)
		if err != nil {
			return
		}
		out, cut := [][]byte{frame}, error(nil)
		if w.harm != nil && (frame[0] == chunkKind || frame[0] == manifestKind) {
			w.mu.Lock()
			out, cut = w.harm(int(w.frames.Add(1)-1), frame)
			w.mu.Unlock()
		}
		for _, f := range out {
			if w.pace != nil {
				w.pace(len(f))
			}
			w.bytes.Add(int64(len(f)))
			if _, err := down.Write(f); err != nil {
				return
			}
		}
		if cut != nil {
			return
		}
	}
}

func readFrame(in io.Reader) ([]byte, error) {
	frame := make([]byte, headBytes)
	if _, err := io.ReadFull(in, frame); err != nil {
		return nil, err
	}
	frame = append(frame, make([]byte, binary.LittleEndian.Uint32(frame[lengthAt:]))...)
	_, err := io.ReadFull(in, frame[headBytes:])
	return frame, err
}

// eventually polls f until it returns true, and fails the test on timeout.
func eventually(t testing.TB, what string, f func() bool) {
	t.Helper()
	for end := time.Now().Add(patience); !f(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("%s does not come", what)
		}
	}
}
