package taskattach

import (
	"io"
	"sync"
)

// maxBufferedInput limits unacknowledged input, in bytes. At the limit, keyboard reads block.
const maxBufferedInput = 64 << 10

// detachKey is Ctrl-], as in telnet. The key detaches only while the terminal is disconnected.
const detachKey = 0x1d

// inputBuffer holds typed input until the remote terminal acknowledges it. Bytes are tracked by
// stream offset, so that each byte is delivered exactly once across reconnects.
type inputBuffer struct {
	mu           sync.Mutex
	changed      *sync.Cond
	data         []byte
	startOffset  uint64 // offset of data[0], as counted by the remote terminal
	sentOffset   uint64 // end offset of the data sent on this connection
	resized      bool
	connID       int // incremented for each connection
	disconnected bool
	detach       func() // called when the user detaches or the terminal closes
	closed       bool
}

func newInputBuffer(detach func()) *inputBuffer {
	k := &inputBuffer{detach: detach}
	k.changed = sync.NewCond(&k.mu)
	return k
}

// readFromTTY buffers keyboard input until a read fails or the buffer is closed. It can stay
// blocked in one read after the command has exited.
func (b *inputBuffer) readFromTTY(in io.Reader) {
	for buf := make([]byte, terminalInputChunkSize); ; {
		n, err := in.Read(buf)
		b.mu.Lock()
		for len(b.data) >= maxBufferedInput && !b.closed && !b.disconnected {
			b.changed.Wait()
		}
		if b.disconnected && n == 1 && buf[0] == detachKey {
			b.detach()
		} else if len(b.data) < maxBufferedInput {
			b.data = append(b.data, buf[:n]...)
		}
		closed := b.closed
		b.changed.Broadcast()
		b.mu.Unlock()
		if err != nil {
			b.detach() // the terminal window was closed
			return
		}
		if closed {
			return
		}
	}
}

// markConnected records a new connection and returns the connection's ID. The remote terminal has
// received all input before ackedOffset. On the first connection, ackedOffset also sets the
// starting offset.
func (b *inputBuffer) markConnected(ackedOffset uint64, first bool) (connID int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if first {
		b.startOffset = ackedOffset
	}
	b.discardUpTo(ackedOffset)
	b.sentOffset, b.disconnected, b.connID = b.startOffset, false, b.connID+1
	b.changed.Broadcast()
	return b.connID
}

// ackUpTo discards the input before ackedOffset, which the remote terminal has received.
func (b *inputBuffer) ackUpTo(ackedOffset uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.discardUpTo(ackedOffset)
	b.changed.Broadcast()
}

// ackAllSent discards all sent input.
func (b *inputBuffer) ackAllSent() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.discardUpTo(b.sentOffset)
	b.changed.Broadcast()
}

func (b *inputBuffer) discardUpTo(ackedOffset uint64) {
	if ackedOffset > b.startOffset {
		n := min(ackedOffset-b.startOffset, uint64(len(b.data)))
		b.data, b.startOffset = b.data[n:], b.startOffset+n
		b.sentOffset = max(b.sentOffset, b.startOffset)
	}
}

// markDisconnected records that the connection was lost.
func (b *inputBuffer) markDisconnected() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.disconnected = true
	b.changed.Broadcast()
}

// close marks the buffer closed and wakes all waiters.
func (b *inputBuffer) close() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closed, b.disconnected = true, true
	b.changed.Broadcast()
}

func (b *inputBuffer) markResized() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.resized = true
	b.changed.Broadcast()
}

// waitForUnsent blocks until there is input or a resize to send on the given connection. ok is
// false if that connection was lost.
func (b *inputBuffer) waitForUnsent(connID int) (text []byte, resized, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for !b.disconnected && b.connID == connID && !b.resized && b.sentOffset == b.startOffset+uint64(len(b.data)) {
		b.changed.Wait()
	}
	if b.disconnected || b.connID != connID {
		return nil, false, false
	}
	resized, b.resized = b.resized, false
	text = append(text, b.data[b.sentOffset-b.startOffset:]...)
	text = text[:min(len(text), terminalInputChunkSize)]
	b.sentOffset += uint64(len(text))
	return text, resized, true
}
