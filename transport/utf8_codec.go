package transport

import (
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	protocodec "google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Protobuf cannot encode a message if any string is invalid UTF-8. Servers and agents put text from
// tasks into messages, such as file names, process names and error output. One such string must not
// fail a whole response or end an agent's session, so their codec replaces the invalid bytes.
//
// The CLI keeps the standard codec, because it must not alter a user's input silently.

// utf8Codec is the protobuf codec, except that it repairs a message that fails to encode.
type utf8Codec struct{ encoding.CodecV2 }

func newUTF8Codec() utf8Codec { return utf8Codec{encoding.GetCodecV2(protocodec.Name)} }

// Marshal implements encoding.CodecV2.
func (c utf8Codec) Marshal(v any) (mem.BufferSlice, error) {
	data, err := c.CodecV2.Marshal(v)
	if m, ok := v.(proto.Message); ok && err != nil {
		return c.CodecV2.Marshal(CloneWithValidUTF8(m))
	}
	return data, err
}

// WithUTF8Repair makes a gRPC client replace invalid UTF-8 in the strings of its requests.
func WithUTF8Repair() grpc.DialOption {
	return grpc.WithDefaultCallOptions(grpc.ForceCodecV2(newUTF8Codec()))
}

// CloneWithValidUTF8 returns a copy of m in which U+FFFD replaces the invalid UTF-8 in all strings.
func CloneWithValidUTF8(m proto.Message) proto.Message {
	m = proto.Clone(m)
	repairMessage(m.ProtoReflect())
	return m
}

func repairMessage(m protoreflect.Message) {
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case f.IsList():
			for i, list := 0, v.List(); i < list.Len(); i++ {
				list.Set(i, repairValue(list.Get(i)))
			}
		case f.IsMap():
			repaired := m.NewField(f)
			v.Map().Range(func(key protoreflect.MapKey, v protoreflect.Value) bool {
				repaired.Map().Set(repairValue(key.Value()).MapKey(), repairValue(v))
				return true
			})
			m.Set(f, repaired)
		default:
			m.Set(f, repairValue(v))
		}
		return true
	})
}

func repairValue(v protoreflect.Value) protoreflect.Value {
	switch x := v.Interface().(type) {
	case string:
		return protoreflect.ValueOfString(strings.ToValidUTF8(x, "\uFFFD"))
	case protoreflect.Message:
		repairMessage(x)
	}
	return v
}
