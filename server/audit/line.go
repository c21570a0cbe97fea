package audit

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "llmos/proto/llmos/v1"
)

const (
	maxRequestBytes     = 64 << 10 // a larger request is omitted from the line
	maxTextBytes        = 4 << 10  // for other caller-supplied text
	typicalLineBytes    = 320      // estimated size of a line, excluding the request
	hashDigits          = 32       // hex digits in a line's hash
	maxFieldSearchDepth = 3        // message nesting depth searched for a change's object
)

// Line is one entry of the audit log. A line that records a state change has a Raft index and is
// the same on every server, except for PrevHash.
type Line struct {
	Time    string `json:"time"` // RFC 3339 in UTC with milliseconds; the leader's clock for changes
	Index   uint64 `json:"index,omitempty"`
	Part    int    `json:"part,omitempty"` // position among the Raft entry's commands, from 0
	Actor   string `json:"who,omitempty"`
	Role    string `json:"role,omitempty"`
	Address string `json:"address,omitempty"`
	Server  string `json:"server,omitempty"` // the server that received the call
	Method  string `json:"method,omitempty"`

	Job    string `json:"job,omitempty"`
	Queue  string `json:"queue,omitempty"`
	Node   string `json:"node,omitempty"`
	Object string `json:"object,omitempty"` // name of an object that is not a job or node

	Outcome      string          `json:"outcome,omitempty"`      // "done", "begun", "repeated" (duplicate submission), or the error kind
	AuthFailure  string          `json:"auth_failure,omitempty"` // set if the caller failed to authenticate
	Count        int             `json:"times,omitempty"`        // number of identical calls on this line; 0 means one
	Command      []string        `json:"command,omitempty"`
	Exit         *int32          `json:"exit,omitempty"`
	Port         int32           `json:"port,omitempty"`
	Seconds      float64         `json:"seconds,omitempty"`
	Request      json.RawMessage `json:"request,omitempty"`
	RequestBytes int             `json:"request_bytes,omitempty"` // set instead of Request if the request is too large

	Gap      *Gap   `json:"gap,omitempty"`
	PrevHash string `json:"before"` // hash of the previous line; must be the last field
}

// Gap is an inclusive range of Raft indexes for which this server's log has no lines.
type Gap struct {
	From   uint64 `json:"from"`
	To     uint64 `json:"to"`
	Lost   uint64 `json:"lost,omitempty"` // number of lines known to be missing
	Reason string `json:"why"`
}

// Values of Gap.Reason.
const (
	gapReasonSnapshot    = "the server received these changes in a Raft snapshot"
	gapReasonWriteFailed = "the audit log entries could not be written"
)

// prevHashMarker starts the PrevHash field, the only part of a line that depends on earlier lines.
const prevHashMarker = `,"before":"`

// stripPrevHash returns line up to the PrevHash field. That part is the same on all servers.
func stripPrevHash(line []byte) []byte {
	if i := bytes.LastIndex(line, []byte(prevHashMarker)); i >= 0 {
		return line[:i]
	}
	return line
}

// hashLine returns the hash that the next line stores in PrevHash.
func hashLine(line []byte) string {
	sum := sha256.Sum256(line)
	return hex.EncodeToString(sum[:])[:hashDigits]
}

func formatTimestamp(ms int64) string {
	return time.UnixMilli(ms).UTC().Format("2006-01-02T15:04:05.000Z07:00")
}

// TimeMS returns the line's time in Unix milliseconds, or 0 if the time cannot be parsed.
func (l *Line) TimeMS() int64 {
	at, err := time.Parse(time.RFC3339, l.Time)
	if err != nil {
		return 0
	}
	return at.UnixMilli()
}

// newChangeLine returns the line for a command that a caller requested, given the command's result.
func newChangeLine(index uint64, part int, timeMS int64, c *pb.Command, r *pb.Result) *Line {
	by := c.GetCaller()
	l := &Line{Time: formatTimestamp(timeMS), Index: index, Part: part, Actor: by.GetMember(), Role: roleName(by.GetRole()), Address: by.GetAddress(),
		Server: by.GetServer(), Method: by.GetMethod(), Outcome: outcomeName(r.GetFault().GetKind())}
	if r.GetRepeatedRequest() {
		l.Outcome = "repeated"
	}
	m := c.ProtoReflect()
	field := m.WhichOneof(m.Descriptor().Oneofs().ByName("op"))
	if field == nil {
		return l
	}
	op := m.Get(field).Message()
	if use := c.GetConsumeToken(); use != nil { // a joining member has no certificate yet
		l.Actor, l.Role = cmp.Or(l.Actor, use.MemberId), cmp.Or(l.Role, roleName(use.Role))
	}
	l.Job = cmp.Or(r.GetJobId(), findStringField(op, "job_id", maxFieldSearchDepth))
	l.Queue, l.Node = findStringField(op, "queue", maxFieldSearchDepth), findStringField(op, "node_id", maxFieldSearchDepth)
	if l.Job == "" && l.Node == "" {
		l.Object = cmp.Or(findStringField(op, "name", maxFieldSearchDepth), findStringField(op, "id", maxFieldSearchDepth))
	}
	l.Request, l.RequestBytes = encodeRedactedRequest(op.Interface())
	return l
}

// outcomeName returns the Line.Outcome value for an error kind.
func outcomeName(kind pb.ErrorKind) string {
	if kind == pb.ErrorKind_ERROR_KIND_UNSPECIFIED {
		return "done"
	}
	return strings.ToLower(strings.TrimPrefix(kind.String(), "ERROR_KIND_"))
}

// roleName returns the Line.Role value for a certificate role, or "" if the caller had no
// certificate.
func roleName(role pb.MemberRole) string {
	if role == pb.MemberRole_MEMBER_ROLE_UNSPECIFIED {
		return ""
	}
	return strings.ToLower(strings.TrimPrefix(role.String(), "MEMBER_ROLE_"))
}

// findStringField returns the first nonempty string field with the given name. It checks m first
// and then the nested messages, up to depth levels in total.
func findStringField(m protoreflect.Message, name protoreflect.Name, depth int) string {
	if f := m.Descriptor().Fields().ByName(name); f != nil && f.Kind() == protoreflect.StringKind && !f.IsList() && m.Get(f).String() != "" {
		return m.Get(f).String()
	}
	if depth == 1 {
		return ""
	}
	for f := range populatedFields(m) {
		if f.Message() == nil || f.IsList() || f.IsMap() {
			continue
		}
		if text := findStringField(m.Get(f).Message(), name, depth-1); text != "" {
			return text
		}
	}
	return ""
}

// encodeRedactedRequest returns m as JSON without sensitive fields. If m is too large, it returns
// nil and the size of m.
func encodeRedactedRequest(m proto.Message) (raw json.RawMessage, left int) {
	size := proto.Size(m)
	if size > maxRequestBytes {
		return nil, size
	}
	if raw = appendRedactedJSON(make([]byte, 0, 2*size+256), m.ProtoReflect()); len(raw) > 2*maxRequestBytes {
		return nil, size
	}
	return raw, 0
}

// newLine returns a line with only the time set.
func newLine(now time.Time) *Line { return &Line{Time: formatTimestamp(now.UnixMilli())} }

// SetRequest stores req in the line without sensitive fields, and sets Node, Queue and Job from
// req.
func (l *Line) SetRequest(req any) {
	m, ok := req.(proto.Message)
	if !ok || m == nil {
		return
	}
	l.Node, l.Queue, l.Job = findStringField(m.ProtoReflect(), "node_id", 1), findStringField(m.ProtoReflect(), "queue", 1), findStringField(m.ProtoReflect(), "job_id", 1)
	l.Request, l.RequestBytes = encodeRedactedRequest(m)
}

// Truncated returns a copy of l in which the caller-supplied Job and Command are limited to
// maxTextBytes each.
func (l *Line) Truncated() *Line {
	out, left := *l, maxTextBytes
	out.Job = out.Job[:min(len(out.Job), maxTextBytes)]
	out.Command = nil
	for _, word := range l.Command {
		if left <= 0 {
			out.Command = append(out.Command, "...")
			break
		}
		out.Command = append(out.Command, word[:min(len(word), left)])
		left -= len(word) + 1
	}
	return &out
}
