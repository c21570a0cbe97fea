package ganglease

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"time"
)

// MessageKind is the type of a Message.
type MessageKind byte

// Kinds of messages between ranks.
const (
	KindRequest     MessageKind = iota + 1 // a ward requests renewal
	KindReply                              // a witness grants renewal
	KindWardDone                           // a ward has finished
	KindWitnessDone                        // a witness has finished
)

// Message is a datagram from one rank to another.
type Message struct {
	Kind     MessageKind
	Bound    bool // in a request: the ward runs only while it has a lease
	From, To int32
	Stamp    time.Duration // time of the request, on the ward's clock
}

// Sizes of an encoded message, without and with the MAC.
const (
	payloadBytes = 18
	MessageBytes = payloadBytes + 16
)

// Encode serializes the message and authenticates it with the attempt key.
func (m Message) Encode(key []byte) []byte {
	b := append(make([]byte, 0, MessageBytes), byte(m.Kind), 0)
	if m.Bound {
		b[1] = 1
	}
	b = binary.BigEndian.AppendUint32(b, uint32(m.From))
	b = binary.BigEndian.AppendUint32(b, uint32(m.To))
	b = binary.BigEndian.AppendUint64(b, uint64(m.Stamp))
	return append(b, computeMAC(key, b)...)
}

// DecodeMessage parses and verifies a message. It returns false if b is malformed or was not
// authenticated with key.
func DecodeMessage(key, b []byte) (Message, bool) {
	if len(b) != MessageBytes || !hmac.Equal(b[payloadBytes:], computeMAC(key, b[:payloadBytes])) {
		return Message{}, false
	}
	return Message{Kind: MessageKind(b[0]), Bound: b[1] == 1, From: int32(binary.BigEndian.Uint32(b[2:])), To: int32(binary.BigEndian.Uint32(b[6:])),
		Stamp: time.Duration(binary.BigEndian.Uint64(b[10:]))}, true
}

func computeMAC(key, msg []byte) []byte {
	mac := hmac.New(sha256.New, key)
	mac.Write([]byte("llmos lease 1")) // domain separation; the key has other uses
	mac.Write(msg)
	return mac.Sum(nil)[:MessageBytes-payloadBytes]
}
