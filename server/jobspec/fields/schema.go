package fields

import "encoding/json"

// schema is the part of JSON Schema draft 7 that describes a Type. Most editors support that draft.
type schema struct {
	Draft                string             `json:"$schema,omitempty"`
	Title                string             `json:"title,omitempty"`
	Description          string             `json:"description,omitempty"`
	Type                 any                `json:"type,omitempty"` // a name or a list of names
	Enum                 []string           `json:"enum,omitempty"`
	Pattern              string             `json:"pattern,omitempty"`
	Required             []string           `json:"required,omitempty"`
	Properties           map[string]*schema `json:"properties,omitempty"`
	AdditionalProperties any                `json:"additionalProperties,omitempty"` // false or a schema
	Items                *schema            `json:"items,omitempty"`
	AnyOf                []*schema          `json:"anyOf,omitempty"`
}

// JSONSchema returns a JSON Schema for files of type t. The schema checks names and types. Only the
// parser checks ranges and combinations of fields.
func JSONSchema(title string, t Type) ([]byte, error) {
	root := schemaOf(t)
	root.Draft, root.Title = "http://json-schema.org/draft-07/schema#", title
	text, err := json.MarshalIndent(root, "", "  ")
	return append(text, '\n'), err
}

func schemaOf(t Type) *schema {
	s := &schema{Enum: t.Enum, Pattern: t.Pattern}
	switch {
	case len(t.JSONTypes) == 1:
		s.Type = t.JSONTypes[0]
	case len(t.JSONTypes) > 1:
		s.Type = t.JSONTypes
	case t.Items != nil:
		s.Type, s.Items = "array", schemaOf(*t.Items)
	case t.Values != nil:
		s.Type, s.AdditionalProperties = "object", schemaOf(*t.Values)
	case t.Fields != nil:
		s.Type, s.AdditionalProperties, s.Properties = "object", false, map[string]*schema{}
	}
	for _, f := range t.Fields {
		property := schemaOf(f.Type)
		property.Description = f.Description
		if f.Default == Required {
			s.Required = append(s.Required, f.Name)
		} else {
			property.Description += "\n\nDefault: " + f.Default + "."
		}
		s.Properties[f.Name] = property
	}
	for _, form := range t.AnyOf {
		s.AnyOf = append(s.AnyOf, schemaOf(form))
	}
	return s
}
