// Package bounds enforces the limits that the .proto files declare for the fields of requests; see
// llmos/v1/limits.proto. It checks the encoded form, so an oversized request is never decoded.
package bounds

import (
	"reflect"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

const (
	// BaseMemoryBytes is the memory that every decoded request may need. An empty list entry has 2 bytes, and
	// can become a struct of several hundred.
	BaseMemoryBytes = 32 << 20
	// MemoryPerByte is the additional memory that a request may need for each byte of its encoding.
	MemoryPerByte = 8

	// MaxCountedFields limits the lists, maps and nested messages of one message type.
	MaxCountedFields = 64

	maxDepth          = 100
	stringHeaderBytes = 16
)

// message holds the limits of a message type.
type message struct {
	memoryBytes int
	fields      map[protoreflect.FieldNumber]*field
	counted     []*field // by field.slot
}

// field holds the limits of a field. A limit of 0 means that the field declares none.
type field struct {
	name               string
	desc               protoreflect.FieldDescriptor
	maxBytes, maxCount int
	isRepeated         bool
	isPackable         bool
	slot               int      // the position in message.counted, or -1
	message            *message // the type of the value or of the map entry; nil for a scalar
}

var (
	messages   sync.Map // *message by protoreflect.MessageDescriptor; has only complete entries
	buildingMu sync.Mutex
)

// limitsOf returns the limits of a message type. It reads the options on first use.
func limitsOf(desc protoreflect.MessageDescriptor) *message {
	if m, found := messages.Load(desc); found {
		return m.(*message)
	}
	buildingMu.Lock()
	defer buildingMu.Unlock()
	built := map[protoreflect.MessageDescriptor]*message{}
	m := build(desc, built)
	for desc, m := range built {
		messages.Store(desc, m)
	}
	return m
}

func build(desc protoreflect.MessageDescriptor, built map[protoreflect.MessageDescriptor]*message) *message {
	if m, found := messages.Load(desc); found {
		return m.(*message)
	}
	if m := built[desc]; m != nil { // a type can contain itself
		return m
	}
	m := &message{memoryBytes: structBytes(desc), fields: map[protoreflect.FieldNumber]*field{}}
	built[desc] = m
	for i := range desc.Fields().Len() {
		fd := desc.Fields().Get(i)
		f := &field{name: string(fd.Name()), desc: fd, isRepeated: fd.Cardinality() == protoreflect.Repeated, slot: -1}
		f.maxBytes, f.maxCount = Declared(fd)
		f.isPackable = fd.IsList() && fd.Message() == nil && !HasText(fd)
		if fd.Message() != nil {
			f.message = build(fd.Message(), built)
		}
		if fd.IsMap() { // each map has its own entry type
			for _, part := range f.message.fields {
				part.maxBytes = f.maxBytes
				part.name = ""
			}
		}
		if (f.isRepeated || f.message != nil) && len(m.counted) < MaxCountedFields {
			f.slot = len(m.counted)
			m.counted = append(m.counted, f)
		}
		m.fields[fd.Number()] = f
	}
	return m
}

func structBytes(desc protoreflect.MessageDescriptor) int {
	t, err := protoregistry.GlobalTypes.FindMessageByName(desc.FullName())
	if err != nil { // a map entry has no Go type
		return 2 * stringHeaderBytes
	}
	return int(reflect.TypeOf(t.Zero().Interface()).Elem().Size())
}

// Declared returns the limits of a field. A result is 0 if the field does not declare that limit.
func Declared(fd protoreflect.FieldDescriptor) (maxBytes, maxCount int) {
	maxBytes = int(proto.GetExtension(fd.Options(), pb.E_MaxBytes).(uint32))
	maxCount = int(proto.GetExtension(fd.Options(), pb.E_MaxCount).(uint32))
	return maxBytes, maxCount
}

// HasText reports whether the values or the keys of a field are strings or bytes.
func HasText(fd protoreflect.FieldDescriptor) bool {
	if fd.IsMap() {
		return HasText(fd.MapKey()) || HasText(fd.MapValue())
	}
	return fd.Kind() == protoreflect.StringKind || fd.Kind() == protoreflect.BytesKind
}

// violation describes an exceeded limit.
type violation struct {
	path        string // the field, relative to the message that is being checked
	format      string // takes the field, the size and the limit
	size, limit int
}

const (
	tooLong      = "%s is %d bytes long; the limit is %d"
	tooMany      = "%s has %d entries; the limit is %d"
	tooDeep      = "%s is nested %d levels deep; the limit is %d"
	tooExpensive = "the entries of %s and the other lists need at least %d bytes of memory; the limit is %d"

	maxPathBytes = 200
)

// within prefixes the path with the field that contains it.
func (v *violation) within(name string) *violation {
	v.path = strings.Trim(name+"."+v.path, ".")
	return v
}

func (v *violation) toError() error {
	if v == nil {
		return nil
	}
	path := v.path[:min(len(v.path), maxPathBytes)]
	return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, v.format, path, v.size, v.limit).
		Hint("shorten the value, or split the request into smaller requests").At(path, 0)
}

// checkCount returns a violation if a list or a map has too many entries.
func (f *field) checkCount(count int) *violation {
	if f.maxCount == 0 || count <= f.maxCount {
		return nil
	}
	return &violation{path: f.name, format: tooMany, size: count, limit: f.maxCount}
}
