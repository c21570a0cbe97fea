package collective

import (
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"fmt"
	"io"
	"net"
)

// After the welcome message, a connection stops using TLS records and encrypts whole frames with
// AES-GCM, using keys exported from the TLS session. TLS would copy every byte four more times and
// write only 16 KiB per system call, and CPU is already the bottleneck for gradients.
//
// A frame consists of the plaintext header, the encrypted payload and a tag that covers both. The
// nonce is the frame's sequence number in its direction, so dropped, replayed or reordered frames
// are detected.
const (
	keyExporterLabel = "EXPERIMENTAL llmos collective frames v1" // private-use exporter label; see RFC 8446, section 7.5
	frameKeyBytes    = 16
	gcmTagBytes      = 16
)

// frameCipher encrypts or decrypts the frames of one direction of a connection.
type frameCipher struct {
	aead  cipher.AEAD
	count uint64
	nonce [12]byte
}

func newFrameCipher(key []byte) (*frameCipher, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	aead, err := cipher.NewGCM(block)
	if err != nil {
		return nil, err
	}
	return &frameCipher{aead: aead}, nil
}

// nextNonce returns the nonce for the next frame and advances the counter.
func (c *frameCipher) nextNonce() []byte {
	binary.BigEndian.PutUint64(c.nonce[4:], c.count)
	c.count++
	return c.nonce[:]
}

// switchToFrameEncryption derives the frame keys from the TLS session and tunes the socket. Both
// sides must call it immediately after the welcome message. dialled is true on the client side.
func (c *peerConn) switchToFrameEncryption(dialled bool) error {
	state := c.tls.ConnectionState()
	keys, err := state.ExportKeyingMaterial(keyExporterLabel, nil, 2*frameKeyBytes)
	if err != nil {
		return fmt.Errorf("cannot derive the connection's encryption keys: %w", err)
	}
	local, remote := keys[:frameKeyBytes], keys[frameKeyBytes:]
	if !dialled {
		local, remote = remote, local
	}
	if c.encrypter, err = newFrameCipher(local); err != nil {
		return err
	}
	c.decrypter, err = newFrameCipher(remote)
	tuneTCPSocket(c.raw)
	return err
}

// encodeFrame builds the frame that flushFrame sends. The payload is copied, so the caller may
// modify payload afterward.
func (c *peerConn) encodeFrame(h frameHeader, payload []byte) {
	h.length = uint32(len(payload))
	c.writeBuf = h.appendTo(c.writeBuf[:0])
	if c.encrypter == nil {
		c.writeBuf = append(c.writeBuf, payload...)
		return
	}
	c.writeBuf = c.encrypter.aead.Seal(c.writeBuf, c.encrypter.nextNonce(), payload, c.writeBuf)
}

// flushFrame writes the most recently encoded frame.
func (c *peerConn) flushFrame() error {
	if c.encrypter == nil {
		_, err := c.tls.Write(c.writeBuf)
		return err
	}
	_, err := c.raw.Write(c.writeBuf)
	return err
}

// readFrame reads one frame. The payload aliases c.readBuf and is valid until the next call, unless
// the caller replaces c.readBuf with another buffer.
func (c *peerConn) readFrame() (frameHeader, []byte, error) {
	var from io.Reader = c.raw
	tag := gcmTagBytes
	if c.decrypter == nil {
		from, tag = c.tls, 0
	}
	if _, err := io.ReadFull(from, c.head[:]); err != nil {
		return frameHeader{}, nil, err
	}
	h, err := decodeHeader(c.head[:])
	if err != nil {
		return frameHeader{}, nil, err
	}
	n := int(h.length) + tag
	if cap(c.readBuf) < n {
		c.readBuf = make([]byte, n)
	}
	c.readBuf = c.readBuf[:n]
	if _, err := io.ReadFull(from, c.readBuf); err != nil {
		return frameHeader{}, nil, err
	}
	if c.decrypter != nil {
		if c.readBuf, err = c.decrypter.aead.Open(c.readBuf[:0], c.decrypter.nextNonce(), c.readBuf, c.head[:]); err != nil {
			return frameHeader{}, nil, fmt.Errorf("%w: frame %d was modified or replaced in transit", errCorruptFrame, c.decrypter.count-1)
		}
	}
	return h, c.readBuf, nil
}

// tlsRecordConn prevents crypto/tls from reading ahead. Each Read returns data from at most one TLS
// record, so the frames that follow the last record stay in the underlying connection.
type tlsRecordConn struct {
	net.Conn
	head [5]byte // record header: type, version, length
	left []byte  // header bytes not yet returned by Read
	body int
}

func (c *tlsRecordConn) Read(p []byte) (int, error) {
	if len(c.left) == 0 && c.body == 0 {
		if _, err := io.ReadFull(c.Conn, c.head[:]); err != nil {
			return 0, err
		}
		c.left, c.body = c.head[:], int(binary.BigEndian.Uint16(c.head[3:]))
	}
	if len(c.left) > 0 {
		n := copy(p, c.left)
		c.left = c.left[n:]
		return n, nil
	}
	n, err := c.Conn.Read(p[:min(len(p), c.body)])
	c.body -= n
	return n, err
}
