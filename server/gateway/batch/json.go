package batch

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"llmos/server/gateway/openai"
)

// This file reads JSON objects without decoding or copying their large members. The gateway's
// scanner skips a prompt many times faster than encoding/json does.

// maxMembers limits the memory for the members of one object. A request has a few dozen at most.
const maxMembers = 10_000

// member is a member of a JSON object.
type member struct {
	key   string
	value []byte // raw JSON
}

// parseObject validates a JSON object and returns its members, whose values may point into data.
func parseObject(data []byte) ([]member, error) {
	var members []member
	add := func(key, value []byte) {
		if len(members) <= maxMembers {
			members = append(members, member{string(key), value})
		}
	}
	if openai.ScanObject(data, add) != nil {
		// encoding/json describes the error, and accepts deeper nesting than the scanner.
		var object map[string]json.RawMessage
		if err := json.Unmarshal(data, &object); err != nil {
			return nil, err
		}
		members = nil
		for _, key := range slices.Sorted(maps.Keys(object)) {
			add([]byte(key), object[key])
		}
	}
	if len(members) > maxMembers {
		return nil, fmt.Errorf("an object has more than %d members", maxMembers)
	}
	return members, nil
}

// encodeObject returns the JSON object with the given members.
func encodeObject(members []member) []byte {
	parts := [][]byte{[]byte("{")}
	for i, m := range members {
		if i > 0 {
			parts = append(parts, []byte(","))
		}
		parts = append(parts, encodeString(m.key), []byte(":"), m.value)
	}
	return bytes.Join(append(parts, []byte("}")), nil)
}

// encodeString returns a JSON string. The characters <, > and & stay readable.
func encodeString(text string) []byte {
	var out bytes.Buffer
	e := json.NewEncoder(&out)
	e.SetEscapeHTML(false)
	_ = e.Encode(text) // cannot fail for a string
	return bytes.TrimSuffix(out.Bytes(), []byte("\n"))
}

// lastValue returns the value of the last member with the given key, or nil.
func lastValue(members []member, key string) []byte {
	for _, m := range slices.Backward(members) {
		if m.key == key {
			return m.value
		}
	}
	return nil
}

// unmarshalExcept decodes the object in data into v, except for the member with the given key. It
// returns the raw value of that member, or nil if the member is absent. As in encoding/json, the key
// is not case-sensitive.
func unmarshalExcept(data []byte, v any, key string) (raw []byte, err error) {
	members, err := parseObject(data)
	if err != nil {
		return nil, err
	}
	var rest []member
	for _, m := range members {
		if strings.EqualFold(m.key, key) {
			raw = m.value
		} else {
			rest = append(rest, m)
		}
	}
	return raw, json.Unmarshal(encodeObject(rest), v)
}

// unmarshalMember decodes one member of the object in data into v. It leaves v unchanged if data is
// not an object or lacks the member.
func unmarshalMember(data []byte, key string, v any) {
	members, _ := parseObject(data)
	_ = json.Unmarshal(lastValue(members, key), v)
}
