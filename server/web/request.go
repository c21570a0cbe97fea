package web

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"mime"
	"net/http"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"llmos/proto/bounds"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

const (
	contentTypeYAML = "application/yaml"

	defaultPageSize = 100 // for ListJobs without a limit
	maxPageSize     = 1000
)

// apiRequest is an HTTP request that is being converted to a gRPC request message.
type apiRequest struct {
	*http.Request
	route       *route
	body        []byte
	isJobFile   bool                          // the body is a job file
	file        *jobspec.File                 // the parsed job file
	extraParams map[string]func(string) error // parsers for query parameters that are not message fields
}

// readBody reads the request body if the route has one. On error, it also returns the HTTP status
// to send.
func (a *apiRequest) readBody(w http.ResponseWriter) (status int, err error) {
	if !a.route.hasBody {
		return 0, nil
	}
	if err := a.checkContentType(); err != nil {
		return http.StatusUnsupportedMediaType, err
	}
	_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(readBodyTimeout))
	body, err := io.ReadAll(http.MaxBytesReader(w, a.Body, maxBodyBytes))
	_ = http.NewResponseController(w).SetReadDeadline(time.Time{})
	if _, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return http.StatusRequestEntityTooLarge, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the request body is larger than the limit of %d bytes", maxBodyBytes).
			Hint("store large inputs in files that the tasks read")
	} else if err != nil {
		return http.StatusBadRequest, invalidf("cannot read the complete request body: %w", err)
	}
	a.body = body
	return 0, nil
}

func invalidf(format string, args ...any) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, format, args...)
}

// populateMessage fills the request message m from the body, the query and the path, in that order.
func (a *apiRequest) populateMessage(m proto.Message) error {
	to := m.ProtoReflect()
	var err error
	switch {
	case a.isJobFile:
		err = a.parseJobFile(to)
	case a.route.hasBody:
		err = unmarshalBody(a.body, m)
	}
	if err == nil {
		err = a.bindQueryParams(to)
	}
	for _, name := range a.route.pathParams() {
		if err == nil {
			err = a.bindPathParam(to, name)
		}
	}
	if err != nil {
		return err
	}
	if key := a.Header.Get("Idempotency-Key"); key != "" {
		if f := to.Descriptor().Fields().ByName("request_id"); f != nil && !to.Has(f) {
			to.Set(f, protoreflect.ValueOfString(key))
		}
	}
	return applyPageLimit(to)
}

// checkContentType sets a.isJobFile for a YAML body and rejects multipart forms. Any other type is
// read as JSON, because curl labels a body as a URL-encoded form by default.
func (a *apiRequest) checkContentType() error {
	given := a.Header.Get("Content-Type")
	if given == "" {
		return nil
	}
	kind, _, err := mime.ParseMediaType(given)
	switch {
	case err != nil:
		return invalidf("invalid Content-Type %s", fault.Quoted(given)).At("Content-Type", 0)
	case !strings.HasSuffix(kind, "yaml") && kind != "multipart/form-data":
		return nil
	case !takesJobFile(a.route.rpc.Input()):
		return invalidf("this endpoint accepts JSON, not %s", kind).At("Content-Type", 0)
	case kind == "multipart/form-data":
		return invalidf("multipart form data is not supported").Hint("send JSON, or send the job file as the request body (curl --data-binary @job.yaml) with Content-Type: %s", contentTypeYAML).At("Content-Type", 0)
	}
	a.isJobFile = true
	return nil
}

// takesJobFile reports whether a request message has a JobSpec field named spec.
func takesJobFile(request protoreflect.MessageDescriptor) bool {
	spec := request.Fields().ByName("spec")
	return spec != nil && spec.Message() != nil && spec.Message().FullName() == (&pb.JobSpec{}).ProtoReflect().Descriptor().FullName()
}

// parseJobFile parses the body as a job file, as llmos run does. The file has no directory, so
// relative paths are rejected.
func (a *apiRequest) parseJobFile(to protoreflect.Message) error {
	name := "job.yaml"
	if _, payload, err := mime.ParseMediaType(a.Header.Get("Content-Disposition")); err == nil && payload["filename"] != "" {
		name = path.Base(payload["filename"]) // provides the default job name
	}
	file, err := jobspec.ParseFile("the job file", name, a.body)
	if err == nil {
		err = file.RejectProjects()
	}
	if err != nil {
		return fault.From(err)
	}
	a.file = file
	file.ClearDefaultReplicas()
	to.Set(to.Descriptor().Fields().ByName("spec"), protoreflect.ValueOfMessage(file.Spec.ProtoReflect()))
	return nil
}

// annotateError adds context to an RPC error. For an error in a job file, it adds the line number.
// For a write with an unknown outcome, it adds a hint about retrying safely.
func (a *apiRequest) annotateError(err error) error {
	f := fault.From(err)
	if a.file != nil && f.Fault.Field != "" && f.Fault.Line == 0 {
		f.Fault.Line = int32(a.file.FieldLine(f.Fault.Field))
	}
	if httpStatusByKind[f.Fault.Kind] != http.StatusGatewayTimeout || a.route.rpc.Input().Fields().ByName("request_id") == nil {
		return f
	}
	if a.Header.Get("Idempotency-Key") != "" {
		return f.Hint("retry with the same Idempotency-Key; the request is executed at most once")
	}
	return f.Hint("check whether the request took effect before you retry; to make retries safe, send an Idempotency-Key header")
}

// protojsonErrorPattern matches a protojson error, which has a normal or non-breaking space after
// the prefix and usually a position. Both patterns are compiled lazily, because this binary can
// also run as a task's shim and must start quickly.
var (
	protojsonErrorPattern = sync.OnceValue(func() *regexp.Regexp {
		return regexp.MustCompile(`^proto:[\s\x{a0}]*(?:syntax error )?(?:\(line (\d+):\d+\): )?(.*)$`)
	})
	unknownFieldPattern = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`unknown field "([^"]*)"`) })
)

const maxParseErrorRunes = 400

// unmarshalBody decodes a JSON body into m. An empty body is a valid empty request.
func unmarshalBody(body []byte, m proto.Message) error {
	if len(bytes.TrimSpace(body)) == 0 {
		return nil
	}
	if n := countJSONObjects(body); n > maxBodyObjects {
		return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the request body has %d JSON objects; the limit is %d", n, maxBodyObjects).
			Hint("split the request into smaller requests")
	}
	if err := bounds.CheckJSONCounts(body, m.ProtoReflect().Descriptor()); err != nil {
		return err
	}
	err := protojson.Unmarshal(body, m)
	if err == nil {
		return nil
	}
	cause := fmt.Sprintf("%.*s", maxParseErrorRunes, err.Error()) // the parser quotes the whole value
	f := invalidf("cannot parse the request body: %s", cause)
	if found := protojsonErrorPattern().FindStringSubmatch(cause); found != nil {
		line, _ := strconv.Atoi(found[1]) // 0 if the error has no position
		f = invalidf("cannot parse the request body: %s", found[2]).At("", line)
	}
	if _, isSecret := m.(*pb.SetSecretRequest); isSecret { // the parser's error can quote the value
		return invalidf("cannot parse the request body").Hint(`send {"queue": "QUEUE", "value": "VALUE"}, with the value encoded in base64`)
	}
	f.Hint("send JSON that matches the %s schema in %s/openapi.json, or send a job file with Content-Type: %s", m.ProtoReflect().Descriptor().Name(), apiPrefix, contentTypeYAML)
	if name := unknownFieldPattern().FindStringSubmatch(cause); name != nil {
		f.Fault.Field = name[1]
	}
	return f
}

// countJSONObjects returns the number of opening braces outside the strings of a JSON text.
func countJSONObjects(text []byte) (objects int) {
	inString := false
	for i := 0; i < len(text); i++ {
		switch {
		case text[i] == '\\':
			i++ // skip the escaped character
		case text[i] == '"':
			inString = !inString
		case text[i] == '{' && !inString:
			objects++
		}
	}
	return objects
}

// bindQueryParams sets the message field named by each query parameter.
func (a *apiRequest) bindQueryParams(to protoreflect.Message) error {
	for name, values := range a.URL.Query() { // map order only affects which error is reported
		if read := a.extraParams[name]; read != nil {
			if err := read(values[len(values)-1]); err != nil {
				return err
			}
			continue
		}
		field := to.Descriptor().Fields().ByName(protoreflect.Name(name))
		if a.route.hasBody && !a.isJobFile || field == nil || field.Message() != nil || field.Kind() == protoreflect.BytesKind {
			return a.unknownParamError(to, name)
		}
		if !field.IsList() {
			values = values[len(values)-1:]
		}
		for _, text := range values {
			v, err := parseScalarParam(field, text)
			if err != nil {
				return err
			}
			if field.IsList() {
				to.Mutable(field).List().Append(v)
			} else {
				to.Set(field, v)
			}
		}
	}
	return nil
}

func (a *apiRequest) unknownParamError(to protoreflect.Message, name string) error {
	f := invalidf("there is no parameter %s", fault.Quoted(name)).At(name, 0)
	var known []string
	for i := range to.Descriptor().Fields().Len() {
		if field := to.Descriptor().Fields().Get(i); field.Message() == nil && field.Kind() != protoreflect.BytesKind && (!a.route.hasBody || a.isJobFile) {
			known = append(known, string(field.Name()))
		}
	}
	known = slices.AppendSeq(known, maps.Keys(a.extraParams))
	switch near, _ := jobspec.SuggestField(name, known); {
	case a.route.hasBody && !a.isJobFile:
		return f.Hint("send the fields of this request in the body, not as query parameters")
	case near != "":
		return f.Hint("did you mean %s?", near)
	case len(known) == 0:
		return f.Hint("this endpoint accepts no query parameters")
	}
	return f.Hint("the valid parameters are %s", strings.Join(sortedStrings(known), ", "))
}

func (a *apiRequest) bindPathParam(to protoreflect.Message, name string) error {
	field := to.Descriptor().Fields().ByName(protoreflect.Name(name))
	v, err := parseScalarParam(field, a.PathValue(name))
	if err != nil {
		return err
	}
	if to.Has(field) && !to.Get(field).Equal(v) {
		return invalidf("the URL path specifies %s, but the request specifies %s", fault.Quoted(v.String()), fault.Quoted(to.Get(field).String())).Hint("specify the value only in the URL path").At(name, 0)
	}
	to.Set(field, v)
	return nil
}

// parseScalarParam parses text as one value of field.
func parseScalarParam(field protoreflect.FieldDescriptor, text string) (v protoreflect.Value, err error) {
	bad := func(want string) error {
		return invalidf("invalid value %s: must be %s", fault.Quoted(text), want).At(string(field.Name()), 0)
	}
	switch field.Kind() {
	case protoreflect.StringKind:
		if !utf8.ValidString(text) {
			return v, bad("valid UTF-8 text")
		}
		return protoreflect.ValueOfString(text), nil
	case protoreflect.BoolKind:
		b, err := strconv.ParseBool(cmp.Or(text, "true")) // "?all" means "?all=true"
		if err != nil {
			return v, bad("true or false")
		}
		return protoreflect.ValueOfBool(b), nil
	case protoreflect.Int32Kind:
		n, err := strconv.ParseInt(text, 10, 32)
		if err != nil {
			return v, bad("a 32-bit integer")
		}
		return protoreflect.ValueOfInt32(int32(n)), nil
	case protoreflect.Int64Kind:
		n, err := strconv.ParseInt(text, 10, 64)
		if err != nil {
			return v, bad("a 64-bit integer")
		}
		return protoreflect.ValueOfInt64(n), nil
	case protoreflect.Uint64Kind:
		n, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			return v, bad("a non-negative integer")
		}
		return protoreflect.ValueOfUint64(n), nil
	case protoreflect.EnumKind:
		return parseEnumParam(field, text)
	}
	return v, invalidf("%s cannot be set in the URL", field.Name()).At(string(field.Name()), 0)
}

// parseEnumParam parses an enum value by full name (JOB_STATE_RUNNING) or by the short name that
// the CLI uses (running).
func parseEnumParam(field protoreflect.FieldDescriptor, text string) (v protoreflect.Value, err error) {
	values := field.Enum().Values()
	before := strings.TrimSuffix(string(values.Get(0).Name()), "UNSPECIFIED")
	known := make([]string, 0, values.Len())
	for i := range values.Len() {
		name := string(values.Get(i).Name())
		short := strings.ToLower(strings.TrimPrefix(name, before))
		if text == name || text == short {
			return protoreflect.ValueOfEnum(values.Get(i).Number()), nil
		}
		if i > 0 {
			known = append(known, short)
		}
	}
	return v, invalidf("invalid value %s: must be one of %s", fault.Quoted(text), strings.Join(known, ", ")).At(string(field.Name()), 0)
}

// applyPageLimit validates the request's limit field, and sets the default limit for ListJobs.
func applyPageLimit(to protoreflect.Message) error {
	field := to.Descriptor().Fields().ByName("limit")
	if field == nil || field.Kind() != protoreflect.Int32Kind {
		return nil
	}
	switch n := to.Get(field).Int(); {
	case n == 0 && to.Descriptor().Name() != "ListJobsRequest": // other lists are short, so return them whole
	case n == 0:
		to.Set(field, protoreflect.ValueOfInt32(defaultPageSize))
	case n < 0 || n > maxPageSize:
		return invalidf("the page size must be from 1 to %d, not %d", maxPageSize, n).Hint("to get the next page, set the after parameter to the last entry of the current page").At("limit", 0)
	}
	return nil
}
