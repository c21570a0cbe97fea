package hosthub

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net"

	"golang.org/x/sys/unix"

	"llmos/transport/codec/gradient"
	"llmos/transport/collective"
)

// requestKind is the type of a request from a rank.
type requestKind uint8

const (
	kindMap        requestKind = 1 // map the attached descriptor as segment Segment, with a size of Count bytes
	kindUnmap      requestKind = 2 // unmap segment Segment
	kindCollective requestKind = 3
	kindLeave      requestKind = 4 // the rank will send no more requests
)

// operation is the type of a collective. Each operation works in place on Count four-byte elements
// at Offset in Segment.
type operation uint8

const (
	opAllReduce     operation = 1 // replace the elements with Scale times the sum over all ranks
	opBroadcast     operation = 2 // replace the elements with an exact copy from rank Root
	opAllGather     operation = 3 // replace part r of the equal parts with part r of rank r
	opBarrier       operation = 4
	opReduceScatter operation = 5 // on rank r, replace part r with Scale times the sum over all ranks
	maxOperation              = opReduceScatter
)

var operationNames = [...]string{"nothing", "all-reduce", "broadcast", "all-gather", "barrier", "reduce-scatter"}

// String returns the name used in error messages.
func (o operation) String() string { return operationNames[min(o, maxOperation)] }

// codecAuto selects the codec from the hub's network measurement.
const codecAuto = 255

const (
	requestBytes  = 64
	maxReplyBytes = 8 << 10
)

// request is one packet from a rank. The fields are encoded in order, little-endian, and padded to
// 64 bytes.
type request struct {
	Kind            requestKind
	Operation       operation
	Codec           uint8 // gradient.Codec, or codecAuto
	_               uint8
	Segment         uint32
	Offset          uint64 // in bytes; must be a multiple of 4
	Count           uint64
	ResidualSegment uint32 // 0 means no residual
	Root            uint32
	ResidualOffset  uint64
	Scale           float32
}

func decodeRequest(b []byte) (request, error) {
	if len(b) != requestBytes {
		return request{}, fmt.Errorf("the request is %d bytes long, expected %d", len(b), requestBytes)
	}
	r := request{Kind: requestKind(b[0]), Operation: operation(b[1]), Codec: b[2],
		Segment: binary.LittleEndian.Uint32(b[4:]), Offset: binary.LittleEndian.Uint64(b[8:]),
		Count: binary.LittleEndian.Uint64(b[16:]), ResidualSegment: binary.LittleEndian.Uint32(b[24:]),
		Root: binary.LittleEndian.Uint32(b[28:]), ResidualOffset: binary.LittleEndian.Uint64(b[32:]),
		Scale: math.Float32frombits(binary.LittleEndian.Uint32(b[40:]))}
	switch {
	case r.Kind < kindMap || r.Kind > kindLeave:
		return request{}, fmt.Errorf("unknown request type %d", r.Kind)
	case r.Kind == kindCollective && (r.Operation < opAllReduce || r.Operation > maxOperation):
		return request{}, fmt.Errorf("unknown collective operation %d", r.Operation)
	case r.Codec != codecAuto && !gradient.Codec(r.Codec).Valid():
		return request{}, fmt.Errorf("unknown gradient %s", gradient.Codec(r.Codec))
	case r.Count > collective.ElementsMax && r.Kind == kindCollective:
		return request{}, fmt.Errorf("cannot run %s on %d elements; the limit is %d", r.Operation, r.Count, uint64(collective.ElementsMax))
	}
	return r, nil
}

// isSameCollective reports whether two ranks' requests have matching parameters.
func (r request) isSameCollective(other request) bool {
	return r.Kind == other.Kind && r.Operation == other.Operation && r.Codec == other.Codec && r.Count == other.Count &&
		r.Root == other.Root && math.Float32bits(r.Scale) == math.Float32bits(other.Scale)
}

// String describes the request for use in error messages.
func (r request) String() string {
	if r.Kind == kindLeave {
		return "has left the group"
	}
	return fmt.Sprintf("is in %s of %d elements (codec %d, root %d, scale %g)", r.Operation, r.Count, r.Codec, r.Root, r.Scale)
}

// readRequest reads one request. fd is the attached file descriptor, or -1.
func readRequest(conn *net.UnixConn) (r request, fd int, err error) {
	var b [requestBytes + 1]byte
	oob := make([]byte, unix.CmsgSpace(4))
	n, oobn, _, _, err := conn.ReadMsgUnix(b[:], oob)
	if err == nil && n == 0 {
		err = io.EOF
	}
	if err != nil {
		return request{}, -1, err
	}
	fd = -1
	if oobn > 0 {
		messages, err := unix.ParseSocketControlMessage(oob[:oobn])
		if err != nil {
			return request{}, -1, fmt.Errorf("cannot parse the request's control message: %w", err)
		}
		for _, m := range messages {
			if fds, err := unix.ParseUnixRights(&m); err == nil && len(fds) == 1 {
				fd = fds[0]
			}
		}
	}
	r, err = decodeRequest(b[:n])
	if err == nil && (r.Kind == kindMap) != (fd >= 0) {
		err = errors.New("a file descriptor must be sent with every request to map shared memory, and with no other request")
	}
	if err != nil {
		closeFD(fd)
		return request{}, -1, err
	}
	return r, fd, nil
}

func closeFD(fd int) {
	if fd >= 0 {
		unix.Close(fd)
	}
}

// replyStatus is the first four bytes of every reply from the hub. A JSON body may follow.
type replyStatus uint32

const (
	statusDone  replyStatus = 0 // the rank's oldest pending collective has completed
	statusReady replyStatus = 1 // all ranks have joined; a readyMessage follows
	statusError replyStatus = 2 // the hub is exiting; an errorReply follows
)

// errorReply is the JSON body of a statusError reply.
type errorReply struct {
	Text string `json:"text"`
	Rank int    `json:"rank"` // the rank at fault, or -1
}

func newErrorReply(err error) errorReply {
	if r, ok := errors.AsType[*collective.RankError](err); ok {
		return errorReply{Text: truncateMessage(err), Rank: r.Rank}
	}
	return errorReply{Text: truncateMessage(err), Rank: -1}
}

func truncateMessage(err error) string { return fmt.Sprintf("%.2000s", err.Error()) }

// doneReply is the encoded statusDone reply.
var doneReply = []byte{0, 0, 0, 0}

func sendReply(conn *net.UnixConn, s replyStatus, body any) error {
	text, err := json.Marshal(body)
	if err != nil {
		return fmt.Errorf("encode a reply: %w", err)
	}
	_, err = conn.Write(append(binary.LittleEndian.AppendUint32(nil, uint32(s)), text...))
	return err
}

func isEOF(err error) bool { return errors.Is(err, io.EOF) || errors.Is(err, unix.ECONNRESET) }
