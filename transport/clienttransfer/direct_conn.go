package clienttransfer

import (
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/transport"
	"llmos/transport/chunk"
	"llmos/transport/codec"
)

// This file holds the frames of a direct connection between a client and a node. A frame has a
// header with the chunk's number, the data's length and the codec. The data follows, encrypted with
// AES-GCM. The node answers each frame with one frame for the same chunk. In a push, the client's
// frame has the data. In a pull, the node's frame has the data.

const (
	frameHeaderBytes = 9
	frameTagBytes    = 16
	frameNonceBytes  = 12
)

// frameCipher protects one direction of a connection. The nonce is the frame's sequence number, so
// a frame that is changed, replayed or reordered fails authentication.
type frameCipher struct {
	cipher.AEAD
	sequence uint64
}

func newFrameCipher(key transport.BulkKey) frameCipher {
	block, err := aes.NewCipher(key[:16]) // AES-128, as TLS negotiates
	if err != nil {
		panic(err) // only an invalid key size can fail
	}
	aead, err := cipher.NewGCM(block)
	if err != nil {
		panic(err) // only a block size other than that of AES can fail
	}
	return frameCipher{AEAD: aead}
}

func (c *frameCipher) nextNonce() []byte {
	nonce := make([]byte, frameNonceBytes)
	binary.BigEndian.PutUint64(nonce, c.sequence)
	c.sequence++
	return nonce
}

// directConn sends and receives frames. One goroutine uses a directConn. An uncompressed chunk is
// read, encrypted and sent in one buffer, and is received, decrypted and written in one buffer.
type directConn struct {
	net.Conn
	out, in frameCipher
	buf     []byte // holds one frame; every method overwrites the buffer
	encoder chunkEncoder
	decoder chunkDecoder

	sameHost  bool
	opened    time.Time
	sentBytes int64
	goodput   float64 // moving average, in bytes per second
}

func newDirectConn(conn net.Conn, keys transport.BulkKeys) *directConn {
	return &directConn{
		Conn:     conn,
		out:      newFrameCipher(keys.Send),
		in:       newFrameCipher(keys.Receive),
		buf:      make([]byte, frameHeaderBytes+chunk.MaxSize+frameTagBytes),
		encoder:  chunkEncoder{selector: codec.NewSelector()},
		sameHost: isSameHost(conn),
		opened:   time.Now(),
	}
}

func isSameHost(conn net.Conn) bool {
	local, _ := conn.LocalAddr().(*net.TCPAddr)
	remote, _ := conn.RemoteAddr().(*net.TCPAddr)
	return local != nil && remote != nil && local.IP.Equal(remote.IP)
}

// load reads and encodes chunk i of m for the next call to send.
func (c *directConn) load(m *chunk.Manifest, i int, read readChunkFunc) (*pb.ContentChunk, error) {
	raw, err := read(i, c.buf[frameHeaderBytes:])
	if err != nil {
		return nil, err
	}
	if c.sameHost {
		return plainChunk(i, raw), nil
	}
	return c.encoder.encode(c.measureLink(), i, m.Chunk(i).DType, raw)
}

// measureLink describes this connection's share of the link.
func (c *directConn) measureLink() codec.LinkStats {
	rate := transport.TCPDeliveryRate(c.Conn)
	if rate == 0 { // only Linux reports the rate
		rate = float64(c.sentBytes) / max(time.Since(c.opened), time.Millisecond).Seconds()
	}
	c.goodput += ewmaWeight * (rate - c.goodput)
	return codec.LinkStats{Goodput: c.goodput, IdleCores: 1, Encrypted: true}
}

func (c *directConn) send(k *pb.ContentChunk) error {
	header := c.buf[:frameHeaderBytes]
	binary.BigEndian.PutUint32(header, uint32(k.Number))
	binary.BigEndian.PutUint32(header[4:], uint32(len(k.Data)))
	header[8] = byte(k.Codec)
	body := c.out.Seal(c.buf[frameHeaderBytes:frameHeaderBytes], c.out.nextNonce(), k.Data, header)
	n, err := c.Write(c.buf[:frameHeaderBytes+len(body)])
	c.sentBytes += int64(n)
	return err
}

func (c *directConn) receive() (*pb.ContentChunk, error) {
	header := c.buf[:frameHeaderBytes]
	if _, err := io.ReadFull(c, header); err != nil {
		return nil, err
	}
	size := binary.BigEndian.Uint32(header[4:])
	if size > chunk.MaxSize {
		return nil, fmt.Errorf("a frame has %d bytes of data; the limit is %d", size, chunk.MaxSize)
	}
	body := c.buf[frameHeaderBytes:][:size+frameTagBytes]
	if _, err := io.ReadFull(c, body); err != nil {
		return nil, err
	}
	data, err := c.in.Open(body[:0], c.in.nextNonce(), body, header)
	if err != nil {
		return nil, err
	}
	return &pb.ContentChunk{Number: int32(binary.BigEndian.Uint32(header)), Codec: int32(header[8]), Data: data}, nil
}
