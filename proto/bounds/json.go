package bounds

import (
	"bytes"
	"encoding/json"
	"fmt"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// CheckJSONCounts returns a *fault.Error if a list or a map in the JSON form of a request has too many
// entries. It stops at invalid JSON and at an unknown field, as decoding does. Call Check after decoding.
func CheckJSONCounts(text []byte, desc protoreflect.MessageDescriptor) error {
	c := jsonChecker{json.NewDecoder(bytes.NewReader(text)), false}
	c.tokens.UseNumber()
	return c.checkValue(limitsOf(desc), 0).toError()
}

type jsonChecker struct {
	tokens    *json.Decoder
	isInvalid bool
}

func (c *jsonChecker) next() json.Token {
	token, err := c.tokens.Token()
	c.isInvalid = c.isInvalid || err != nil
	return token
}

func (c *jsonChecker) more() bool { return !c.isInvalid && c.tokens.More() }

// checkValue examines a single value. m is nil if the value must be a scalar.
func (c *jsonChecker) checkValue(m *message, depth int) *violation {
	switch open, isNested := c.next().(json.Delim); {
	case !isNested:
		return nil
	case open != '{' || m == nil:
		c.isInvalid = true
		return nil
	case depth > maxDepth:
		return &violation{format: tooDeep, size: depth, limit: maxDepth}
	}
	for c.more() {
		name, _ := c.next().(string)
		f := m.fieldNamed(name)
		if f == nil {
			c.isInvalid = true
			break
		}
		if v := c.checkField(f, depth+1); v != nil {
			return v
		}
	}
	c.next()
	return nil
}

func (c *jsonChecker) checkField(f *field, depth int) *violation {
	if !f.isRepeated {
		if v := c.checkValue(f.message, depth); v != nil {
			return v.within(f.name)
		}
		return nil
	}
	if _, isNested := c.next().(json.Delim); !isNested {
		return nil
	}
	element := f.message
	if f.desc.IsMap() {
		element = f.message.fields[f.desc.MapValue().Number()].message
	}
	count := 0
	for c.more() {
		if f.desc.IsMap() {
			c.next() // the key
		}
		if v := c.checkValue(element, depth); v != nil {
			return v.within(fmt.Sprintf("%s[%d]", f.name, count))
		}
		if !c.isInvalid { // More also returns true before a syntax error
			count++
		}
	}
	c.next()
	return f.checkCount(count)
}

func (m *message) fieldNamed(name string) *field {
	for _, f := range m.fields {
		if f.name == name || f.desc.JSONName() == name {
			return f
		}
	}
	return nil
}
