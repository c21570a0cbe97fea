package web

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"google.golang.org/protobuf/reflect/protoreflect"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

// This file encodes selected fields of a message in protojson format. A full list of a thousand
// nodes takes megabytes, and a client usually needs only a few fields per node.

// maxMaskPaths is the maximum number of field paths in one request.
const maxMaskPaths = 200

// fieldMask lists the selected fields of a message, in declaration order.
type fieldMask []maskField

type maskField struct {
	desc    protoreflect.FieldDescriptor
	jsonKey string    // includes the quotes and the colon
	sub     fieldMask // selected fields of a nested message; nil means all
}

// parseFieldMask parses comma-separated field paths, such as "nodes.node.name,nodes.tasks". A path
// that ends at a message selects the whole message.
func parseFieldMask(text string, desc protoreflect.MessageDescriptor) (fieldMask, error) {
	names := strings.Split(text, ",")
	if len(names) > maxMaskPaths {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the fields parameter lists %d fields; the limit is %d", len(names), maxMaskPaths).Hint("list the parent field instead of each subfield").At("fields", 0)
	}
	var out fieldMask
	for _, name := range names {
		if err := out.addPath(strings.Split(strings.TrimSpace(name), "."), desc); err != nil {
			return nil, err
		}
	}
	return out, nil
}

func (f *fieldMask) addPath(path []string, desc protoreflect.MessageDescriptor) error {
	d := desc.Fields().ByName(protoreflect.Name(path[0]))
	if d == nil {
		return unknownMaskFieldError(path[0], desc)
	}
	at := slices.IndexFunc(*f, func(known maskField) bool { return known.desc == d })
	fresh := at < 0
	if fresh {
		at = len(*f)
		*f = append(*f, maskField{desc: d, jsonKey: strconv.Quote(path[0]) + ":"})
	}
	switch to := &(*f)[at]; {
	case len(path) == 1:
		to.sub = nil // select the whole field
	case d.Message() == nil || d.IsMap():
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "field %s has no subfields", d.Name()).Hint("specify the field without a subfield").At("fields", 0)
	case fresh || to.sub != nil:
		if err := to.sub.addPath(path[1:], d.Message()); err != nil {
			return err
		}
	}
	slices.SortFunc(*f, func(a, b maskField) int { return cmp.Compare(a.desc.Index(), b.desc.Index()) })
	return nil
}

func unknownMaskFieldError(name string, desc protoreflect.MessageDescriptor) error {
	known := make([]string, desc.Fields().Len())
	for i := range known {
		known[i] = string(desc.Fields().Get(i).Name())
	}
	f := fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "%s has no field %s", desc.Name(), fault.Quoted(name)).At("fields", 0)
	if near, _ := jobspec.SuggestField(name, known); near != "" {
		return f.Hint("did you mean %s?", near)
	}
	return f.Hint("the valid fields are %s", strings.Join(known, ", "))
}

// marshalMessage returns the selected fields of m as JSON. An unset field is written with its zero
// value.
func (f fieldMask) marshalMessage(m protoreflect.Message) []byte {
	var out bytes.Buffer
	f.writeMessage(&out, m)
	return out.Bytes()
}

// fullFieldMask returns a mask that selects every field of a message type.
func fullFieldMask(desc protoreflect.MessageDescriptor) fieldMask {
	out := make(fieldMask, desc.Fields().Len())
	for i := range out {
		out[i] = maskField{desc: desc.Fields().Get(i), jsonKey: strconv.Quote(string(desc.Fields().Get(i).Name())) + ":"}
	}
	return out
}

func (f fieldMask) writeMessage(out *bytes.Buffer, m protoreflect.Message) {
	next := byte('{')
	for i := range f {
		d := f[i].desc
		if !m.Has(d) && d.ContainingOneof() != nil {
			continue // an unset oneof member or optional field
		}
		out.WriteByte(next)
		next = ','
		out.WriteString(f[i].jsonKey)
		f[i].writeField(out, m, d)
	}
	if next == '{' {
		out.WriteByte('{')
	}
	out.WriteByte('}')
}

func (f *maskField) writeField(out *bytes.Buffer, m protoreflect.Message, d protoreflect.FieldDescriptor) {
	switch {
	case d.IsMap():
		f.writeMap(out, m.Get(d).Map())
	case d.IsList():
		list := m.Get(d).List()
		out.WriteByte('[')
		for i := range list.Len() {
			if i > 0 {
				out.WriteByte(',')
			}
			f.writeValue(out, d, list.Get(i))
		}
		out.WriteByte(']')
	case d.Message() != nil && !m.Has(d):
		out.WriteString("null")
	default:
		f.writeValue(out, d, m.Get(d))
	}
}

func (f *maskField) writeMap(out *bytes.Buffer, entries protoreflect.Map) {
	keys := make([]protoreflect.MapKey, 0, entries.Len())
	for k := range entries.Range {
		keys = append(keys, k)
	}
	slices.SortFunc(keys, func(a, b protoreflect.MapKey) int { return cmp.Compare(a.String(), b.String()) })
	out.WriteByte('{')
	for i, k := range keys {
		if i > 0 {
			out.WriteByte(',')
		}
		writeJSONString(out, k.String())
		out.WriteByte(':')
		(&maskField{}).writeValue(out, f.desc.MapValue(), entries.Get(k))
	}
	out.WriteByte('}')
}

func (f *maskField) writeValue(out *bytes.Buffer, d protoreflect.FieldDescriptor, v protoreflect.Value) {
	switch d.Kind() {
	case protoreflect.MessageKind, protoreflect.GroupKind:
		if f.sub == nil {
			f.sub = fullFieldMask(d.Message())
		}
		f.sub.writeMessage(out, v.Message())
	case protoreflect.BoolKind:
		out.WriteString(strconv.FormatBool(v.Bool()))
	case protoreflect.StringKind:
		writeJSONString(out, v.String())
	case protoreflect.BytesKind:
		writeJSONString(out, base64.StdEncoding.EncodeToString(v.Bytes()))
	case protoreflect.EnumKind:
		if named := d.Enum().Values().ByNumber(v.Enum()); named != nil {
			writeJSONString(out, string(named.Name()))
		} else {
			out.WriteString(strconv.Itoa(int(v.Enum())))
		}
	case protoreflect.DoubleKind, protoreflect.FloatKind:
		writeJSONFloat(out, v.Float(), d.Kind())
	case protoreflect.Int32Kind, protoreflect.Sint32Kind, protoreflect.Sfixed32Kind, protoreflect.Uint32Kind, protoreflect.Fixed32Kind:
		fmt.Fprint(out, v.Interface())
	default:
		fmt.Fprintf(out, `"%v"`, v.Interface()) // 64-bit integers are quoted
	}
}

func writeJSONFloat(out *bytes.Buffer, v float64, kind protoreflect.Kind) {
	switch {
	case math.IsNaN(v):
		out.WriteString(`"NaN"`)
	case math.IsInf(v, 0):
		out.WriteString(map[bool]string{true: `"Infinity"`, false: `"-Infinity"`}[v > 0])
	case kind == protoreflect.FloatKind:
		out.Write(ignoreError(json.Marshal(float32(v))))
	default:
		out.Write(ignoreError(json.Marshal(v)))
	}
}

// writeJSONString writes s as a JSON string. Most strings are names that need no escaping and take
// the fast path.
func writeJSONString(out *bytes.Buffer, s string) {
	plain := utf8.ValidString(s) && !strings.ContainsFunc(s, func(r rune) bool { return r < ' ' || r == '"' || r == '\\' || r >= utf8.RuneSelf })
	if plain {
		out.WriteByte('"')
		out.WriteString(s)
		out.WriteByte('"')
		return
	}
	out.Write(ignoreError(json.Marshal(s)))
}

// ignoreError drops the error of a json.Marshal call that cannot fail: one for a finite number or a
// string.
func ignoreError(b []byte, _ error) []byte { return b }
