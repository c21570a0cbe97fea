// Package fields describes every field of job, service and queue files. The file reference in the
// manual and the JSON Schemas for editors are generated from these descriptions.
//
// Package jobspec does not use the descriptions to parse files. Its tests check that the
// descriptions have exactly the fields that the parser accepts, and that every example is valid.
package fields

import "strings"

// Field describes one key of a YAML mapping.
type Field struct {
	Name        string
	Type        Type
	Default     string // Markdown; Required if the field has no default
	Example     string // a YAML value on one line
	Description string // Markdown
}

// Required is the Default of a field that must be set.
const Required = "required"

// Type describes the values that a field accepts. Besides Name, exactly one group of fields is set.
type Type struct {
	Name string // Markdown

	JSONTypes []string // a scalar with one of these JSON Schema types
	Enum      []string // if set, the strings that the scalar may be
	Pattern   string   // if set, a regular expression that a string must match

	Fields []Field // a mapping with fixed keys
	Values *Type   // a mapping with keys that the user chooses
	Items  *Type   // a list
	AnyOf  []Type  // several alternative forms
}

// Scalar types. The patterns are no stricter than the parser, so an editor accepts every valid file.
var (
	text     = Type{Name: "string", JSONTypes: []string{"string"}}
	scalar   = Type{Name: "string", JSONTypes: []string{"string", "number", "boolean"}} // read as literal text
	boolean  = Type{Name: "boolean", JSONTypes: []string{"boolean"}}
	number   = Type{Name: "number", JSONTypes: []string{"number"}}
	integer  = Type{Name: "integer", JSONTypes: []string{"integer", "string"}, Pattern: `^[+-]?[0-9]+$`}
	decimal  = Type{Name: "number", JSONTypes: []string{"number", "string"}, Pattern: `^[0-9.]+$`}
	span     = Type{Name: "integer or range", JSONTypes: []string{"integer", "string"}, Pattern: `^\s*[+-]?[0-9]+\s*(\.\.\s*\+?[0-9]+\s*)?$`}
	duration = Type{Name: "duration", JSONTypes: []string{"string"}, Pattern: `^\+?([0-9]+d|([0-9.]+(ns|us|µs|μs|ms|s|m|h))+)$`}
	size     = Type{Name: "size", JSONTypes: []string{"number", "string"}, Pattern: `^[0-9.]+ ?([KMGT]i?)?B?$`}
	cores    = Type{Name: "cores", JSONTypes: []string{"number", "string"}, Pattern: `^(\+?[0-9]+m|[0-9.]+)$`}
	command  = anyOf(text, listOf(scalar))
)

// The parser ignores the case of a priority name. The enum lets editors complete the names.
var priority = named("integer, `low`, `normal`, `high` or `urgent`", anyOf(integer, enum("low", "normal", "high", "urgent"),
	Type{JSONTypes: []string{"string"}, Pattern: `^([Ll][Oo][Ww]|[Nn][Oo][Rr][Mm][Aa][Ll]|[Hh][Ii][Gg][Hh]|[Uu][Rr][Gg][Ee][Nn][Tt])$`}))

// textOrNumber returns a scalar type whose syntax only the parser checks.
func textOrNumber(name string) Type {
	return Type{Name: name, JSONTypes: []string{"string", "number"}}
}

func enum(words ...string) Type {
	return Type{Name: "`" + strings.Join(words, "`, `") + "`", JSONTypes: []string{"string"}, Enum: words}
}

func mapping(fields ...Field) Type { return Type{Name: "mapping", Fields: fields} }
func mapOf(values Type) Type       { return Type{Name: "mapping", Values: &values} }
func listOf(items Type) Type       { return Type{Name: "list", Items: &items} }

// oneOrList returns a list type that also accepts a single item without brackets.
func oneOrList(item Type) Type { return named(item.Name+", or a list", anyOf(item, listOf(item))) }

func anyOf(forms ...Type) Type {
	names := make([]string, len(forms))
	for i, form := range forms {
		names[i] = form.Name
	}
	return Type{Name: strings.Join(names, " or "), AnyOf: forms}
}

func named(name string, t Type) Type {
	t.Name = name
	return t
}

// Nested returns the fields of the mapping within a value of type t, or nil if there is no such
// mapping. step leads from the value to the mapping: "" for the value itself, "[]" for a list item,
// or ".NAME" for the value of a key that the user chooses.
func (t Type) Nested() (step string, fields []Field) {
	switch {
	case t.Items != nil:
		_, fields = t.Items.Nested()
		return "[]", fields
	case t.Values != nil:
		_, fields = t.Values.Nested()
		return ".NAME", fields
	}
	step, fields = "", t.Fields
	for _, form := range t.AnyOf {
		if formStep, formFields := form.Nested(); formFields != nil {
			step, fields = formStep, formFields
		}
	}
	return step, fields
}
