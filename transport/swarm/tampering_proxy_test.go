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

	"llmos/transport/swarm"
)

const (
	plaintextMarker     = 0x4c // the first byte after the connection leaves TLS
	frameHeaderBytes    = 32   // size of a frame header
	payloadLengthOffset = 12   // offset of the payload length in a frame header
	recordHead          = 5    // size of a TLS record header
	manifestKind        = 2    // the frame kind of a piece of the manifest
)

// tamperingProxy is a proxy between a source and its readers that can corrupt or delay the frames
// that pass through it.
type tamperingProxy struct {
	net.Listener
	to string
	// tamper receives each chunk and manifest frame, numbered from 0 across all connections, and
	// returns the data to send instead. If tamper returns an error, the proxy sends that data and
	// then closes the connection.
	tamper func(n int, frame []byte) ([][]byte, error)
	// tamperRequest, if not nil, receives each frame from a receiver and returns the data to send
	// instead.
	tamperRequest func(frame []byte) []byte
	// pace, if not nil, is called before each write and may block to slow the connection.
	pace func(bytes int)

	frames atomic.Int64
	bytes  atomic.Int64
	conns  atomic.Int64
	mu     sync.Mutex // held while tamper runs
}

var errProxyClosed = errors.New("the proxy closed the connection")

// sourceViaProxy returns a Source that reaches the node through the proxy w.
func (n *testNode) sourceViaProxy(w *tamperingProxy) swarm.Source {
	n.cluster.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		n.cluster.Fatal(err)
	}
	w.Listener, w.to = l, n.addr
	n.cluster.Cleanup(func() { _ = l.Close() })
	go w.serve()
	return swarm.Source{NodeID: n.id, Addr: l.Addr().String()}
}

func (w *tamperingProxy) serve() {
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
			w.forwardRequests(up, down, plain)
		}()
		go func() {
			defer up.Close()
			defer down.Close()
			w.forwardFrames(down, up, plain)
		}()
	}
}

// forwardRequests forwards the receiver's data to the source, and sets plain when the receiver
// leaves TLS.
func (w *tamperingProxy) forwardRequests(up, down net.Conn, plain *atomic.Bool) {
	in := bufio.NewReader(down)
	for {
		kind, err := in.Peek(1)
		if err != nil {
			return
		}
		if kind[0] == plaintextMarker {
			plain.Store(true)
			if _, err := io.CopyN(up, in, 1); err == nil {
				w.tamperWithRequests(up, in)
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

func (w *tamperingProxy) tamperWithRequests(up io.Writer, in io.Reader) {
	for {
		frame, err := readFrame(in)
		if err != nil {
			return
		}
		if w.tamperRequest != nil {
			frame = w.tamperRequest(frame)
		}
		if _, err := up.Write(frame); err != nil {
			return
		}
	}
}

// forwardFrames forwards the source's data to the receiver. The source waits for the receiver's
// plaintextMarker, so all data after that mark consists of frames instead of TLS records.
func (w *tamperingProxy) forwardFrames(down, up net.Conn, plain *atomic.Bool) {
	buf := make([]byte, 64<<10)
	for {
		n, err := up.Read(buf)
		if err != nil {
			return
		}
		if plain.Load() {
			w.tamperWithFrames(down, io.MultiReader(bytes.NewReader(buf[:n]), up))
			return
		}
		if _, err := down.Write(buf[:n]); err != nil {
			return
		}
	}
}

func (w *tamperingProxy) tamperWithFrames(down io.Writer, in io.Reader) {
	for {
		frame, err := readFrame(in)
		if err != nil {
			return
		}
		out, cut := [][]byte{frame}, error(nil)
		if w.tamper != nil && (frame[0] == chunkKind || frame[0] == manifestKind) {
			w.mu.Lock()
			out, cut = w.tamper(int(w.frames.Add(1)-1), frame)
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
	frame := make([]byte, frameHeaderBytes)
	if _, err := io.ReadFull(in, frame); err != nil {
		return nil, err
	}
	frame = append(frame, make([]byte, binary.LittleEndian.Uint32(frame[payloadLengthOffset:]))...)
	_, err := io.ReadFull(in, frame[frameHeaderBytes:])
	return frame, err
}
