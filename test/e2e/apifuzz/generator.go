// Package apifuzz generates random HTTP requests from an OpenAPI document. The requests are a mix
// of valid requests and typical client mistakes. All randomness comes from one seed, so a run is
// reproducible.
package apifuzz

import (
	"encoding/json"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"strings"
)

// Request is a generated HTTP request.
type Request struct {
	Operation, Method, Path string
	Header                  http.Header
	Body                    string
}

type object = map[string]any

// Generator generates random requests.
type Generator struct {
	rng        *rand.Rand
	operations []operation
	schemas    object
	words      []string
}

type operation struct {
	method, path string
	spec         object
}

// maxDepth is the maximum nesting depth of objects in a request body.
const maxDepth = 6

// sampleStrings are candidate values for any string. None names a real host, an address or a
// program with side effects.
var sampleStrings = []string{"", "a", "true", "worker", "vision", "vision/detection", "/", "..", "../../x", "a b", "<b>bold</b>", "'; x", "\x00", "\u202eturned", "é", "100%", "1h", "-1",
	"2026-12-22", "*/5 * * * *", "${A}", "a,b", "a=b", "a.b.c", "A", "null", "{}", "[]", "\n", strings.Repeat("long", 100), strings.Repeat("x", 5000)}

var sampleNumbers = []string{"0", "1", "2", "3", "8", "-1", "100", "1000", "2147483647", "2147483648", "-9223372036854775808", "9223372036854775807", "18446744073709551615", "1e3", "1.5", "NaN"}

// New returns a Generator for an OpenAPI document. words lists IDs and names of objects that exist
// in the cluster.
func New(document []byte, seed uint64, words ...string) (*Generator, error) {
	var doc struct {
		Paths      map[string]map[string]object
		Components struct{ Schemas object }
	}
	if err := json.Unmarshal(document, &doc); err != nil {
		return nil, err
	}
	g := &Generator{rng: rand.New(rand.NewPCG(seed, 1)), schemas: doc.Components.Schemas, words: words}
	for path, methods := range doc.Paths {
		for method, about := range methods {
			g.operations = append(g.operations, operation{strings.ToUpper(method), path, about})
		}
	}
	slices.SortFunc(g.operations, func(a, b operation) int { return strings.Compare(a.path+a.method, b.path+b.method) })
	return g, nil
}

// oneIn returns true with probability 1/n.
func (g *Generator) oneIn(n int) bool { return g.rng.IntN(n) == 0 }

func pick[T any](g *Generator, of []T) T { return of[g.rng.IntN(len(of))] }

func (g *Generator) word() string {
	if len(g.words) > 0 && g.oneIn(2) {
		return pick(g, g.words)
	}
	return pick(g, sampleStrings)
}

// Next returns a random request.
func (g *Generator) Next() Request {
	o := pick(g, g.operations)
	r := Request{Method: o.method, Header: http.Header{}}
	r.Operation, _ = o.spec["operationId"].(string)
	query := url.Values{}
	parameters, _ := o.spec["parameters"].([]any)
	for _, p := range parameters {
		p := p.(object)
		name, in := p["name"].(string), p["in"].(string)
		schema, _ := p["schema"].(object)
		switch {
		case in == "path":
			o.path = strings.ReplaceAll(o.path, "{"+name+"}", url.PathEscape(g.paramValue(schema)))
		case !g.oneIn(4):
		case in == "header":
			r.Header.Set(name, "k-"+pick(g, sampleNumbers))
		default:
			query.Add(name, g.paramValue(schema))
		}
	}
	if g.oneIn(20) {
		query.Add(g.word(), g.word())
	}
	if r.Path = o.path; len(query) > 0 {
		r.Path += "?" + query.Encode()
	}
	if g.oneIn(5) {
		r.Header.Set("Accept", pick(g, []string{"application/json", "text/event-stream", "text/plain", "*/*", "?"}))
	}
	if body, has := o.spec["requestBody"].(object); has {
		r.Body = g.body(body, r.Header)
	}
	return r
}

// body returns a random request body. The body occasionally has an unsupported content type or is
// truncated.
func (g *Generator) body(of object, header http.Header) string {
	kinds := of["content"].(object)
	if kinds["application/yaml"] != nil && g.oneIn(3) || g.oneIn(30) {
		header.Set("Content-Type", "application/yaml")
		return pick(g, []string{"name: x\ncommand: [true]\n", "name: " + g.word() + "\ncommand: true\nresources: {gpus: " + pick(g, sampleNumbers) + "}\n", g.word(), "a: &a [*a]\n", "- 1\n- 2\n", "name: x\nname: y\n"})
	}
	text, _ := json.Marshal(g.value(kinds["application/json"].(object)["schema"].(object), 0)) // cannot fail for these types
	if g.oneIn(30) {
		return string(text[:g.rng.IntN(len(text)+1)])
	}
	return string(text)
}

// paramValue returns a random value for a path or query parameter.
func (g *Generator) paramValue(schema object) string {
	switch v := g.value(schema, maxDepth).(type) {
	case string:
		return v
	case json.Number:
		return v.String()
	case bool:
		return map[bool]string{true: "true", false: "false"}[v]
	}
	return g.word()
}

// value returns a random value that matches schema, or occasionally a value of an arbitrary type.
func (g *Generator) value(schema object, depth int) any {
	if g.oneIn(40) {
		return pick(g, []any{nil, true, "x", json.Number("-1"), []any{}, object{}, []any{object{"a": nil}}})
	}
	if name, is := schema["$ref"].(string); is {
		schema, _ = g.schemas[name[strings.LastIndexByte(name, '/')+1:]].(object)
	}
	if any, is := schema["anyOf"].([]any); is {
		schema = any[0].(object)
		if ref, is := schema["$ref"].(string); is {
			return g.value(object{"$ref": ref}, depth)
		}
	}
	if names, is := schema["enum"].([]any); is {
		return pick(g, names)
	}
	switch schema["type"] {
	case "object":
		return g.object(schema, depth)
	case "array":
		items, _ := schema["items"].(object)
		out := []any{}
		for range g.rng.IntN(3) {
			out = append(out, g.value(items, depth+1))
		}
		return out
	case "boolean":
		return g.oneIn(2)
	case "integer", "number":
		if n := pick(g, sampleNumbers); n != "NaN" {
			return json.Number(n)
		}
		return "NaN"
	}
	if schema["format"] != nil { // a 64-bit integer encoded as a string
		return pick(g, sampleNumbers)
	}
	return g.word()
}

func (g *Generator) object(schema object, depth int) any {
	out := object{}
	if of, is := schema["additionalProperties"].(object); is {
		out[g.word()] = g.value(of, depth+1)
	}
	fields, _ := schema["properties"].(object)
	names := make([]string, 0, len(fields))
	for name := range fields {
		names = append(names, name)
	}
	slices.Sort(names)
	for _, name := range names {
		// Include deeper fields less often, or a body would have thousands of fields.
		if depth < maxDepth && g.oneIn(2+depth) {
			out[name] = g.value(fields[name].(object), depth+1)
		}
	}
	if g.oneIn(40) {
		out[g.word()] = g.word()
	}
	return out
}
