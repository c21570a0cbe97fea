package bounds

import (
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// This file checks the binary encoding of a request.

// Unmarshal decodes a request into m, unless the request exceeds a limit. The error is a *fault.Error.
func Unmarshal(data []byte, m proto.Message) error {
	c := newWireChecker(data)
	if v := c.check(limitsOf(m.ProtoReflect().Descriptor()), data, 0); v != nil {
		return v.toError()
	}
	if err := proto.Unmarshal(data, m); err != nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot decode the request: %w", err)
	}
	if c.hasSplitMessage {
		return Check(m)
	}
	return nil
}

// Check returns a *fault.Error if a decoded request exceeds a limit.
func Check(m proto.Message) error {
	data, err := proto.Marshal(m)
	if err != nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid request: %w", err)
	}
	c := newWireChecker(data)
	return c.check(limitsOf(m.ProtoReflect().Descriptor()), data, 0).toError()
}

type wireChecker struct {
	memoryBytes, memoryLimit int
	// A nested message occurs twice. Decoding joins the lists of both occurrences.
	hasSplitMessage bool
}

func newWireChecker(data []byte) wireChecker {
	return wireChecker{memoryLimit: BaseMemoryBytes + MemoryPerByte*len(data)}
}

// check examines the fields of one message, up to the first invalid byte. Decoding also stops there.
func (c *wireChecker) check(m *message, data []byte, depth int) *violation {
	if depth > maxDepth {
		return &violation{format: tooDeep, size: depth, limit: maxDepth}
	}
	var counts [MaxCountedFields]int32
	var first *violation
	for len(data) > 0 {
		number, wireType, n := protowire.ConsumeTag(data)
		if n < 0 {
			break
		}
		data = data[n:]
		var value []byte
		if wireType == protowire.BytesType {
			value, n = protowire.ConsumeBytes(data)
		} else {
			n = protowire.ConsumeFieldValue(number, wireType, data)
		}
		if n < 0 {
			break
		}
		data = data[n:]
		f := m.fields[number]
		if f == nil {
			continue
		}
		if f.slot >= 0 {
			counts[f.slot] += f.countEntries(wireType, value)
		}
		if first != nil || wireType != protowire.BytesType || f.isPackable { // after a violation, only count
			continue
		}
		if first = c.checkValue(f, value, depth); first == nil {
			continue
		}
		if f.desc.IsList() && f.slot >= 0 && first.format != tooExpensive {
			first.within(fmt.Sprintf("%s[%d]", f.name, counts[f.slot]-1))
		} else {
			first.within(f.name)
		}
	}
	for slot, f := range m.counted {
		if v := f.checkCount(int(counts[slot])); v != nil {
			return v
		}
		c.hasSplitMessage = c.hasSplitMessage || !f.isRepeated && counts[slot] > 1
	}
	return first
}

// checkValue examines one string, bytes value or nested message.
func (c *wireChecker) checkValue(f *field, value []byte, depth int) *violation {
	if f.message != nil {
		c.memoryBytes += f.message.memoryBytes
	} else if f.isRepeated {
		c.memoryBytes += stringHeaderBytes
	}
	switch {
	case c.memoryBytes > c.memoryLimit:
		return &violation{format: tooExpensive, size: c.memoryBytes, limit: c.memoryLimit}
	case f.message != nil:
		return c.check(f.message, value, depth+1)
	case f.maxBytes > 0 && len(value) > f.maxBytes:
		return &violation{format: tooLong, size: len(value), limit: f.maxBytes}
	}
	return nil
}

// countEntries returns the number of list entries in one occurrence of a field.
func (f *field) countEntries(wireType protowire.Type, value []byte) (count int32) {
	if !f.isPackable || wireType != protowire.BytesType {
		return 1
	}
	switch f.desc.Kind() {
	case protoreflect.DoubleKind, protoreflect.Fixed64Kind, protoreflect.Sfixed64Kind:
		return int32(len(value) / protowire.SizeFixed64())
	case protoreflect.FloatKind, protoreflect.Fixed32Kind, protoreflect.Sfixed32Kind:
		return int32(len(value) / protowire.SizeFixed32())
	}
	const continuationBit = 0x80
	for _, b := range value {
		if b&continuationBit == 0 {
			count++
		}
	}
	return count
}
