// Package requestfields lists the limited fields of all requests, and fills them to any size.
package requestfields

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"llmos/proto/bounds"
)

// Methods returns all RPCs, sorted by name.
func Methods() (methods []protoreflect.MethodDescriptor) {
	protoregistry.GlobalFiles.RangeFilesByPackage("llmos.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			all := file.Services().Get(i).Methods()
			for k := range all.Len() {
				methods = append(methods, all.Get(k))
			}
		}
		return true
	})
	slices.SortFunc(methods, func(a, b protoreflect.MethodDescriptor) int { return cmp.Compare(a.FullName(), b.FullName()) })
	return methods
}

// Limit is the length or the count of a field, which a request may contain at any depth.
type Limit struct {
	Path    []protoreflect.FieldDescriptor // from the request to the field
	IsCount bool
	Max     int // 0 if the field does not declare the limit
}

// Field returns the limited field.
func (l Limit) Field() protoreflect.FieldDescriptor { return l.Path[len(l.Path)-1] }

func (l Limit) String() string {
	var names []string
	for _, field := range l.Path {
		names = append(names, string(field.Name()))
	}
	return fmt.Sprintf("%s (count: %t)", strings.Join(names, "."), l.IsCount)
}

// Limits returns the limits that a request needs. It skips the message types in visited, and adds the others.
func Limits(request protoreflect.MessageDescriptor, visited map[protoreflect.FullName]bool) []Limit {
	return appendLimits(nil, request, nil, visited)
}

func appendLimits(limits []Limit, m protoreflect.MessageDescriptor, parent []protoreflect.FieldDescriptor, visited map[protoreflect.FullName]bool) []Limit {
	if visited[m.FullName()] {
		return limits
	}
	visited[m.FullName()] = true
	for i := range m.Fields().Len() {
		field := m.Fields().Get(i)
		path := append(slices.Clip(parent), field)
		maxBytes, maxCount := bounds.Declared(field)
		if bounds.HasText(field) {
			limits = append(limits, Limit{path, false, maxBytes})
		}
		if field.IsList() || field.IsMap() {
			limits = append(limits, Limit{path, true, maxCount})
		}
		if field.IsMap() {
			field = field.MapValue()
		}
		if field.Message() != nil {
			limits = appendLimits(limits, field.Message(), path, visited)
		}
	}
	return limits
}

// NewMessage returns an empty message of a type.
func NewMessage(desc protoreflect.MessageDescriptor) proto.Message {
	t, err := protoregistry.GlobalTypes.FindMessageByName(desc.FullName())
	if err != nil {
		panic(err) // every descriptor of this package comes from the registry
	}
	return t.New().Interface()
}

// Fill sets the field to a text of size bytes, or adds entries until the field has size entries. It uses the
// first entry of each list on the path.
func (l Limit) Fill(request proto.Message, size int) {
	m := request.ProtoReflect()
	for _, field := range l.Path[:len(l.Path)-1] {
		switch value := m.Mutable(field); {
		case field.IsMap():
			m = value.Map().Mutable(protoreflect.ValueOfString("key").MapKey()).Message()
		case !field.IsList():
			m = value.Message()
		case value.List().Len() == 0:
			m = value.List().AppendMutable().Message()
		default:
			m = value.List().Get(0).Message()
		}
	}
	field := l.Field()
	if !l.IsCount {
		m.Clear(field)
		// Slashes make the text a deep path or queue name.
		addEntry(m, field, strings.Repeat("a/", size/2+1)[:size])
		return
	}
	if field.IsList() && !bounds.HasText(field) {
		// The entries share one value, because allocating 400,000 messages is slower than sending them.
		entries := m.Mutable(field).List()
		empty := entries.NewElement()
		for range size - entries.Len() {
			entries.Append(empty)
		}
		return
	}
	for i := countEntries(m, field); i < size; i++ {
		addEntry(m, field, "a"+strconv.Itoa(i))
	}
}

func countEntries(m protoreflect.Message, field protoreflect.FieldDescriptor) int {
	if field.IsMap() {
		return m.Get(field).Map().Len()
	}
	return m.Get(field).List().Len()
}

// addEntry sets a field to text, or adds text to it as a list entry or a map key.
func addEntry(m protoreflect.Message, field protoreflect.FieldDescriptor, text string) {
	value := protoreflect.ValueOfString(text)
	if field.Kind() == protoreflect.BytesKind {
		value = protoreflect.ValueOfBytes([]byte(text))
	}
	switch {
	case field.IsMap():
		entries := m.Mutable(field).Map()
		entries.Set(value.MapKey(), entries.NewValue())
	case !field.IsList():
		m.Set(field, value)
	default:
		m.Mutable(field).List().Append(value)
	}
}
