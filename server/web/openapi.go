package web

import (
	"encoding/json"
	"net/http"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"

	pb "llmos/proto/llmos/v1"
)

type jsonObject = map[string]any

// buildOpenAPIDocument returns the OpenAPI document for the route table as JSON. Keys are sorted,
// so the output is deterministic.
func buildOpenAPIDocument(table []*route) ([]byte, error) {
	d := &openAPIBuilder{schemas: jsonObject{"Error": jsonObject{
		"type": "object", "description": "The response body of every failed request.", "required": []string{"error"},
		"properties": jsonObject{"error": schemaRef("Fault")}, "additionalProperties": false,
	}, "LogLine": logLineSchema}}
	paths := jsonObject{}
	for _, r := range table {
		path, known := paths[r.path].(jsonObject)
		if !known {
			path = jsonObject{}
			paths[r.path] = path
		}
		path[strings.ToLower(r.method)] = d.buildOperation(r)
		d.addMessageSchema(r.rpc.Output())
	}
	d.addMessageSchema((&pb.Fault{}).ProtoReflect().Descriptor())
	return json.Marshal(jsonObject{
		"openapi": "3.1.0",
		"info": jsonObject{
			"title": "llmos", "version": "v1",
			"description": "The HTTP API of an llmos cluster. Within v1, fields, enum values and paths are added but never removed. Clients must tolerate unknown fields and values.",
		},
		"servers":  []any{jsonObject{"url": "/", "description": "Any server of the cluster."}},
		"security": []any{jsonObject{"token": []string{}}, jsonObject{"certificate": []string{}}},
		"paths":    paths,
		"components": jsonObject{
			"schemas": d.schemas,
			"securitySchemes": jsonObject{
				"token":       jsonObject{"type": "http", "scheme": "bearer", "description": "A bearer token. To create a token, run: llmos token create --for NAME"},
				"certificate": jsonObject{"type": "mutualTLS", "description": "The client certificate that llmos login stores in the client directory."},
			},
		},
	})
}

// logLineSchema is the schema of a JSON log line, which has no protobuf message.
var logLineSchema = jsonObject{
	"type": "object", "description": "A line of task output, a note from llmos, or a cursor.",
	"properties": jsonObject{
		"time":    jsonObject{"type": "string", "format": "date-time", "description": "The time at which the line was completed, according to the clock of the task's node."},
		"attempt": jsonObject{"type": "integer"},
		"rank":    jsonObject{"type": "integer"},
		"stream":  jsonObject{"type": "string", "enum": []string{"stdout", "stderr"}},
		"text":    jsonObject{"type": "string"},
		"note":    jsonObject{"type": "string", "description": "A message from llmos about the log. A note is not task output."},
		"cursor":  jsonObject{"type": "string", "description": "Pass this value as the cursor parameter to resume reading after the preceding lines."},
	},
}

type openAPIBuilder struct{ schemas jsonObject }

func schemaRef(name string) jsonObject { return jsonObject{"$ref": "#/components/schemas/" + name} }

func (b *openAPIBuilder) buildOperation(r *route) jsonObject {
	parts := strings.Split(strings.TrimPrefix(r.path, "/api/v1/"), "/")
	tag, _, _ := strings.Cut(parts[0], ":")
	out := jsonObject{
		"operationId": string(r.rpc.Name()), "tags": []string{tag},
		"parameters": b.buildParameters(r),
		"responses":  jsonObject{"200": b.buildSuccessResponse(r), "default": jsonObject{"description": "The request failed.", "content": jsonObject{"application/json": jsonObject{"schema": schemaRef("Error")}}}},
	}
	if text := protoComment(r.rpc); text != "" {
		out["description"] = text
	}
	if !r.hasBody {
		return out
	}
	b.addMessageSchema(r.rpc.Input())
	content := jsonObject{"application/json": jsonObject{"schema": schemaRef(string(r.rpc.Input().Name()))}}
	if r.acceptsJobFile() {
		content["application/yaml"] = jsonObject{"schema": jsonObject{"type": "string", "description": "A job file in the format that llmos run accepts."}}
	}
	out["requestBody"] = jsonObject{"content": content, "required": r.rpc.Input().Fields().Len() > len(r.pathParams())}
	return out
}

func (b *openAPIBuilder) buildSuccessResponse(r *route) jsonObject {
	answer := schemaRef(string(r.rpc.Output().Name()))
	switch {
	case r.isLogStream():
		return jsonObject{"description": "The output of the job's tasks.", "content": jsonObject{
			"text/plain": jsonObject{"schema": jsonObject{"type": "string"}}, "application/jsonl": jsonObject{"schema": schemaRef("LogLine")}, "text/event-stream": jsonObject{"schema": schemaRef("LogLine")}}}
	case r.rpc.IsStreamingServer():
		return jsonObject{"description": "A stream with one message per line or per event. The last message may be an Error.", "content": jsonObject{
			"application/jsonl": jsonObject{"schema": answer}, "text/event-stream": jsonObject{"schema": answer}}}
	}
	return jsonObject{"description": "done", "content": jsonObject{"application/json": jsonObject{"schema": answer}}}
}

// buildParameters returns the path, query and header parameters of a route.
func (b *openAPIBuilder) buildParameters(r *route) []any {
	out := []any{}
	fields := r.rpc.Input().Fields()
	for _, name := range r.pathParams() {
		out = append(out, parameterObject(name, "path", b.valueSchema(fields.ByName(protoreflect.Name(name))), protoComment(fields.ByName(protoreflect.Name(name)))))
	}
	if r.isLogStream() {
		out = append(out, parameterObject("find", "query", jsonObject{"type": "string"}, "Return only the lines that contain this text."),
			parameterObject("cursor", "query", jsonObject{"type": "string"}, "Resume reading after this cursor. JSON responses include cursors."))
	}
	if r.method == http.MethodGet && !r.isLogStream() && !r.rpc.IsStreamingServer() {
		out = append(out, parameterObject("fields", "query", jsonObject{"type": "string"}, "Return only these comma-separated response fields, such as nodes.node.name,nodes.tasks"))
	}
	for i := range fields.Len() {
		f := fields.Get(i)
		if r.hasBody && !r.acceptsJobFile() || !isQueryEncodable(f) || strings.Contains(r.path, "{"+string(f.Name())+"}") || r.isLogStream() && internalLogFields[f.Name()] {
			continue
		}
		text := protoComment(f)
		if r.acceptsJobFile() {
			text = strings.TrimSpace(text + " (only if the request body is a job file)")
		}
		out = append(out, parameterObject(string(f.Name()), "query", b.fieldSchema(f), text))
	}
	if r.method == http.MethodPost && r.rpc.Input().Fields().ByName("request_id") != nil {
		out = append(out, parameterObject("Idempotency-Key", "header", jsonObject{"type": "string"}, "A unique key that makes retries safe. The server executes requests with the same key only once."))
	}
	return out
}

// internalLogFields are the ReadLogsRequest fields that are for use within the cluster and are not
// documented.
var internalLogFields = map[protoreflect.Name]bool{"task_id": true, "copy_of": true, "queue": true, "index": true, "progress": true}

// isQueryEncodable reports whether a field can be set by a query parameter.
func isQueryEncodable(f protoreflect.FieldDescriptor) bool {
	return f.Message() == nil && f.Kind() != protoreflect.BytesKind && !f.IsMap()
}

func parameterObject(name, in string, schema jsonObject, text string) jsonObject {
	out := jsonObject{"name": name, "in": in, "schema": schema}
	if in == "path" {
		out["required"] = true
	}
	if text != "" {
		out["description"] = text
	}
	return out
}

// addMessageSchema adds the schemas of m and of all types that m references.
func (b *openAPIBuilder) addMessageSchema(m protoreflect.MessageDescriptor) {
	name := string(m.Name())
	if b.schemas[name] != nil {
		return
	}
	properties := jsonObject{}
	out := jsonObject{"type": "object", "properties": properties}
	if text := protoComment(m); text != "" {
		out["description"] = text
	}
	b.schemas[name] = out
	for i := range m.Fields().Len() {
		f := m.Fields().Get(i)
		schema := b.fieldSchema(f)
		if text := protoComment(f); text != "" {
			schema["description"] = text
		}
		properties[string(f.Name())] = schema
	}
}

// fieldSchema returns the schema of a whole field, which may be a list or a map.
func (b *openAPIBuilder) fieldSchema(f protoreflect.FieldDescriptor) jsonObject {
	switch {
	case f.IsMap():
		return jsonObject{"type": "object", "additionalProperties": b.valueSchema(f.MapValue())}
	case f.IsList():
		return jsonObject{"type": "array", "items": b.valueSchema(f)}
	case f.Message() != nil:
		return jsonObject{"anyOf": []any{b.valueSchema(f), jsonObject{"type": "null"}}} // null if unset
	}
	return b.valueSchema(f)
}

// valueSchema returns the JSON schema of a single value of field f.
func (b *openAPIBuilder) valueSchema(f protoreflect.FieldDescriptor) jsonObject {
	switch f.Kind() {
	case protoreflect.MessageKind, protoreflect.GroupKind:
		b.addMessageSchema(f.Message())
		return schemaRef(string(f.Message().Name()))
	case protoreflect.EnumKind:
		b.addEnumSchema(f.Enum())
		return schemaRef(string(f.Enum().Name()))
	case protoreflect.BoolKind:
		return jsonObject{"type": "boolean"}
	case protoreflect.StringKind:
		return jsonObject{"type": "string"}
	case protoreflect.BytesKind:
		return jsonObject{"type": "string", "contentEncoding": "base64"}
	case protoreflect.DoubleKind, protoreflect.FloatKind:
		return jsonObject{"type": "number"}
	case protoreflect.Int32Kind, protoreflect.Sint32Kind, protoreflect.Uint32Kind, protoreflect.Fixed32Kind, protoreflect.Sfixed32Kind:
		return jsonObject{"type": "integer", "format": f.Kind().String()}
	}
	return jsonObject{"type": "string", "format": f.Kind().String(), "description": "A 64-bit integer, encoded as a string because JavaScript would round the number."}
}

// addEnumSchema adds the schema of an enum. The schema also accepts any string, because later
// releases may add values.
func (b *openAPIBuilder) addEnumSchema(e protoreflect.EnumDescriptor) {
	names := make([]string, e.Values().Len())
	for i := range names {
		names[i] = string(e.Values().Get(i).Name())
	}
	b.schemas[string(e.Name())] = jsonObject{"anyOf": []any{jsonObject{"type": "string", "enum": names}, jsonObject{"type": "string"}}}
}
