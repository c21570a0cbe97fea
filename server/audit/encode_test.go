package audit

import (
	"encoding/json"
	"math"
	"reflect"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	pb "llmos/proto/llmos/v1"
)

// TestAuditLineEncoderMatchesStandardJSONEncoder compares the line encoder with encoding/json for
// every pair of fields. The output must be identical, because servers of different releases compare
// their lines byte by byte.
func TestAuditLineEncoderMatchesStandardJSONEncoder(t *testing.T) {
	request, _ := encodeRedactedRequest(submitJobCommand(1))
	for _, text := range []string{"train-1", "<a> & \"b\"\\\n\x7f é \u2028 \xff"} {
		values := map[reflect.Type]any{}
		for _, v := range []any{text, uint64(math.MaxUint64), -7, int32(7), 0.25, new(int32), []string{text}, request, &Gap{From: 1, Reason: text}} {
			values[reflect.TypeOf(v)] = v
		}
		fields := reflect.TypeFor[Line]().NumField()
		for pair := range fields * fields {
			var l Line
			for _, i := range []int{pair / fields, pair % fields} {
				f := reflect.ValueOf(&l).Elem().Field(i)
				f.Set(reflect.ValueOf(values[f.Type()]))
			}
			want, _ := appendJSON([]byte("before\n"), &l)
			got, err := l.appendJSONLine([]byte("before\n"))
			if err != nil || string(got) != string(want) || !json.Valid(got[len("before\n"):]) {
				t.Fatalf("appendJSONLine() = %s, %v\nwant %s", got, err, want)
			}
		}
	}
}

// TestAuditEncoderDetectsEveryPopulatedProtoField sets one field at a time in every llmos message,
// and checks that the encoder finds exactly that field.
func TestAuditEncoderDetectsEveryPopulatedProtoField(t *testing.T) {
	tried := 0
	protoregistry.GlobalTypes.RangeMessages(func(kind protoreflect.MessageType) bool {
		if kind.Descriptor().ParentFile().Package() != pb.File_llmos_v1_command_proto.Package() {
			return true
		}
		for i := range kind.Descriptor().Fields().Len() {
			f, m := kind.Descriptor().Fields().Get(i), kind.New()
			setSingleField(m, f)
			want := []protoreflect.FieldDescriptor{f}
			if IsSensitiveField(f) {
				want = nil
			}
			if got := slices.Collect(populatedFields(m)); !slices.Equal(got, want) {
				t.Errorf("populatedFields() with only %s set returned %d fields, want %v", f.FullName(), len(got), want)
			}
			tried++
		}
		return true
	})
	if tried < 500 {
		t.Errorf("the test checked %d protobuf fields, want at least 500", tried)
	}
	for _, empty := range []proto.Message{(*pb.JobSpec)(nil), &pb.RoleSpec{Command: []string{}}} {
		if got := slices.Collect(populatedFields(empty.ProtoReflect())); len(got) > 0 {
			t.Errorf("populatedFields() of an empty message returned %s, want no fields", got[0].FullName())
		}
	}
}

func setSingleField(m protoreflect.Message, f protoreflect.FieldDescriptor) {
	switch {
	case f.IsMap():
		entries := m.Mutable(f).Map()
		entries.Set(f.MapKey().Default().MapKey(), entries.NewValue())
	case f.IsList():
		list := m.Mutable(f).List()
		list.Append(list.NewElement())
	case f.HasPresence():
		m.Set(f, m.NewField(f))
	case f.Kind() == protoreflect.DoubleKind:
		m.Set(f, protoreflect.ValueOfFloat64(math.Copysign(0, -1)))
	case f.Kind() == protoreflect.FloatKind:
		m.Set(f, protoreflect.ValueOfFloat32(1))
	default:
		m.Set(f, sampleFieldValue(f))
	}
}
