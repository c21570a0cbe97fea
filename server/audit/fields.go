package audit

import (
	"iter"
	"reflect"
	"strings"
	"sync"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// field is a field of a kind of message that may be written down.
type field struct {
	protoreflect.FieldDescriptor
	// at is its place in the generated struct, where a zero says that it is not set; -1: only the message can tell.
	at int
}

// layouts has the fields of each generated struct that has been met, by its type.
var layouts sync.Map

// setFields gives the fields of a message that are set and no secret, in the order of its proto file. Most of a job's are empty, and
// asking the message for each of them took a third of a line's time.
func setFields(m protoreflect.Message) iter.Seq[protoreflect.FieldDescriptor] {
	return func(yield func(protoreflect.FieldDescriptor) bool) {
		generated := reflect.ValueOf(m.Interface()).Elem()
		if !generated.IsValid() {
			return
		}
		for _, f := range layoutOf(generated.Type(), m.Descriptor()) {
			if f.at >= 0 && generated.Field(f.at).IsZero() {
				continue
			}
			if m.Has(f.FieldDescriptor) && !yield(f.FieldDescriptor) {
				return
			}
		}
	}
}

func layoutOf(generated reflect.Type, of protoreflect.MessageDescriptor) []field {
	if known, ok := layouts.Load(generated); ok {
		return known.([]field)
	}
	var fields []field
	for i := range of.Fields().Len() {
		if f := of.Fields().Get(i); !Sensitive(f) {
			fields = append(fields, field{FieldDescriptor: f, at: placeOf(f, generated)})
		}
	}
	layouts.Store(generated, fields)
	return fields
}

// placeOf finds a field by the name in its tag. Those of a oneof have no place of their own, and -0.0 is a zero that is set.
func placeOf(f protoreflect.FieldDescriptor, generated reflect.Type) int {
	if f.Kind() == protoreflect.FloatKind || f.Kind() == protoreflect.DoubleKind {
		return -1
	}
	for i := range generated.NumField() {
		if strings.Contains(generated.Field(i).Tag.Get("protobuf")+",", ",name="+string(f.Name())+",") {
			return i
		}
	}
	return -1
}
