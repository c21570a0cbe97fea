package hosthub

import (
	"bytes"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"time"
)

// A rank and its hub authenticate each other in four packets. Both sides prove possession of the
// attempt key, because any process on the host can see the socket name and could bind that name
// first.
//
//	rank: "llmos-1\n", rank (4 bytes), rank nonce (32 bytes)
//	hub:  hub nonce (32 bytes), HMAC-SHA256(key, "hub", rank, rank nonce, hub nonce)
//	rank: HMAC-SHA256(key, "rank", rank, rank nonce, hub nonce)
//	hub:  statusReady once all ranks have joined, or statusError
const (
	handshakeMagic   = "llmos-1\n"
	nonceBytes       = 32
	handshakeTimeout = 5 * time.Second // for the rank's side; the hub waits until the join timeout
)

// socketName returns the abstract socket name of the attempt's hub on a node. The name does not
// reveal the key.
func socketName(key []byte, node string) (string, error) {
	id, err := hkdf.Key(sha256.New, key, nil, "llmos collective hub name v1 "+node, 16)
	if err != nil {
		return "", fmt.Errorf("derive the name of the hub's socket: %w", err)
	}
	return "@llmos-hub-" + hex.EncodeToString(id), nil
}

// deriveHandshakeKey derives the handshake's HMAC key from the attempt key.
func deriveHandshakeKey(key []byte) ([]byte, error) {
	return hkdf.Key(sha256.New, key, nil, "llmos collective hub proof v1", sha256.Size)
}

func handshakeMAC(key []byte, role string, rank uint32, rankNonce, hubNonce []byte) []byte {
	mac := hmac.New(sha256.New, key)
	mac.Write([]byte(role))
	mac.Write(binary.LittleEndian.AppendUint32(nil, rank))
	mac.Write(rankNonce)
	mac.Write(hubNonce)
	return mac.Sum(nil)
}

// authenticateRank runs the hub's side of the handshake and returns the peer's rank.
func (h *hub) authenticateRank(conn *net.UnixConn) (int, error) {
	key, err := deriveHandshakeKey(h.cfg.Group.Key)
	if err != nil {
		return 0, err
	}
	b := make([]byte, 128)
	n, err := conn.Read(b)
	if err != nil {
		return 0, fmt.Errorf("cannot read the rank's handshake: %w", err)
	}
	if n != len(handshakeMagic)+4+nonceBytes || string(b[:len(handshakeMagic)]) != handshakeMagic {
		return 0, errors.New("the client is not a rank, or runs a different version of llmos")
	}
	rank, rankNonce := binary.LittleEndian.Uint32(b[len(handshakeMagic):]), bytes.Clone(b[len(handshakeMagic)+4:n])
	hubNonce := make([]byte, nonceBytes)
	rand.Read(hubNonce)
	if _, err := conn.Write(append(bytes.Clone(hubNonce), handshakeMAC(key, "hub", rank, rankNonce, hubNonce)...)); err != nil {
		return 0, fmt.Errorf("handshake with rank %d: %w", rank, err)
	}
	if n, err = conn.Read(b); err != nil {
		return 0, fmt.Errorf("handshake with rank %d: %w", rank, err)
	}
	if !hmac.Equal(b[:n], handshakeMAC(key, "rank", rank, rankNonce, hubNonce)) {
		return 0, fmt.Errorf("a client claims to be rank %d, but does not have the attempt's key", rank)
	}
	if int64(rank) >= int64(h.cfg.Group.World) {
		return 0, fmt.Errorf("rank %d is out of range for world size %d", rank, h.cfg.Group.World)
	}
	return int(rank), nil
}
