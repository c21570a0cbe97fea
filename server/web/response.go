package web

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/transport"
)

const contentTypeJSON = "application/json"

func sortedStrings(words []string) []string { return slices.Sorted(slices.Values(words)) }

// marshalProtoJSON encodes m in the format of llmos -o json. The output is compacted, because
// protojson inserts unstable whitespace that would give equal responses different ETags.
func marshalProtoJSON(m proto.Message) ([]byte, error) {
	options := protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true}
	raw, err := options.Marshal(m)
	if err != nil { // text from a task may be invalid UTF-8
		raw, err = options.Marshal(transport.CloneWithValidUTF8(m))
	}
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot encode the response as JSON: %w", err)
	}
	var out bytes.Buffer
	out.Grow(len(raw) + 1)
	if err := json.Compact(&out, raw); err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot encode the response as JSON: %w", err)
	}
	return out.Bytes(), nil
}

// httpStatusByKind maps error kinds to HTTP status codes.
var httpStatusByKind = map[pb.ErrorKind]int{
	pb.ErrorKind_ERROR_KIND_INVALID:     http.StatusBadRequest,
	pb.ErrorKind_ERROR_KIND_NOT_FOUND:   http.StatusNotFound,
	pb.ErrorKind_ERROR_KIND_CONFLICT:    http.StatusConflict,
	pb.ErrorKind_ERROR_KIND_STALE_EPOCH: http.StatusConflict,
	pb.ErrorKind_ERROR_KIND_NO_CAPACITY: http.StatusUnprocessableEntity,
	pb.ErrorKind_ERROR_KIND_DENIED:      http.StatusForbidden,
	pb.ErrorKind_ERROR_KIND_NOT_LEADER:  http.StatusServiceUnavailable,
	pb.ErrorKind_ERROR_KIND_UNAVAILABLE: http.StatusServiceUnavailable,
	pb.ErrorKind_ERROR_KIND_UNKNOWN:     http.StatusGatewayTimeout,
	pb.ErrorKind_ERROR_KIND_TIMEOUT:     http.StatusGatewayTimeout,
	pb.ErrorKind_ERROR_KIND_LIMIT:       http.StatusTooManyRequests,
	pb.ErrorKind_ERROR_KIND_INTERNAL:    http.StatusInternalServerError,
	pb.ErrorKind_ERROR_KIND_OUTDATED:    http.StatusNotImplemented,
}

// writeError writes err as the response, with the HTTP status for the error's kind.
func writeError(w http.ResponseWriter, err error) {
	writeErrorWithStatus(w, cmp.Or(httpStatusByKind[fault.Kind(err)], http.StatusInternalServerError), err)
}

// writeErrorWithStatus writes err as the response, with the given HTTP status.
func writeErrorWithStatus(w http.ResponseWriter, status int, err error) {
	if status == http.StatusServiceUnavailable {
		w.Header().Set("Retry-After", "1")
	}
	body, err := marshalErrorJSON(err)
	if err != nil {
		status, body = http.StatusInternalServerError, []byte(`{"error":{"kind":"ERROR_KIND_INTERNAL"}}`)
	}
	writeJSON(w, status, body)
}

// marshalErrorJSON encodes err as the {"error": ...} object that is used in responses and at the
// end of streams.
func marshalErrorJSON(err error) ([]byte, error) {
	f := proto.CloneOf(fault.From(err).Fault)
	for _, text := range []*string{&f.Message, &f.Hint, &f.Field} {
		*text = strings.ToValidUTF8(*text, "\uFFFD") // these fields may quote client input
	}
	payload, err := marshalProtoJSON(f)
	if err != nil {
		return nil, err
	}
	return slices.Concat([]byte(`{"error":`), payload, []byte(`}`)), nil
}

func writeJSON(w http.ResponseWriter, status int, body []byte) {
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(writeTimeout))
	w.Header().Set("Content-Type", contentTypeJSON)
	w.Header().Set("Content-Length", strconv.Itoa(len(body)+1))
	w.WriteHeader(status)
	_, _ = w.Write(append(body, '\n')) // fails only if the client has disconnected
}

// serveRoute handles a request by calling the route's RPC method.
func (ah *apiHandler) serveRoute(w http.ResponseWriter, r *http.Request, at *route) {
	a := &apiRequest{Request: r, route: at}
	if status, err := a.readBody(w); err != nil {
		writeErrorWithStatus(w, status, err)
		return
	}
	switch {
	case at.isLogStream():
		ah.serveLogs(w, a)
		return
	case at.rpc.IsStreamingServer():
		ah.serveWatch(w, a)
		return
	}
	var mask fieldMask
	if at.method == http.MethodGet {
		a.extraParams = map[string]func(string) error{"fields": func(text string) (err error) {
			mask, err = parseFieldMask(text, at.rpc.Output())
			return err
		}}
	}
	limit := callTimeout
	if at.isLongRunning() || a.isJobFile {
		limit = longCallTimeout
		_ = http.NewResponseController(w).SetWriteDeadline(time.Time{})
	}
	ctx, cancel := context.WithTimeout(rpcContext(r), limit)
	defer cancel()
	resp, err := ah.callUnary(ctx, a)
	if err != nil {
		writeError(w, a.annotateError(err))
		return
	}
	var body []byte
	if mask != nil {
		body = mask.marshalMessage(resp.ProtoReflect())
	} else if body, err = marshalProtoJSON(resp); err != nil {
		writeError(w, err)
		return
	}
	if r.Method == http.MethodGet && respondIfNotModified(w, r, body) {
		return
	}
	writeJSON(w, http.StatusOK, body)
}

// callUnary calls the RPC method of a request. A job file is expensive to parse, so the server parses
// the file only after it has authorized the caller, and parses only a few files at a time.
func (ah *apiHandler) callUnary(ctx context.Context, a *apiRequest) (proto.Message, error) {
	if !a.isJobFile {
		return ah.services.CallUnary(ctx, a.route.fullMethod, a.populateMessage)
	}
	var request proto.Message
	var report importWarnings
	decode := func() error {
		parse := func(m proto.Message) error { return ah.parseInSlot(ctx, a, m) }
		if err := readWithinLimits(request, parse); err != nil {
			return err
		}
		return ah.resolveInputs(ctx, a, &report)
	}
	resp, err := ah.services.CallUnary(auth.WithDeferredDecode(ctx, decode), a.route.fullMethod, func(m proto.Message) error {
		request = m
		return nil
	})
	if submitted, ok := resp.(*pb.SubmitJobResponse); ok {
		submitted.Warnings = append(submitted.Warnings, report.warnings...)
	}
	return resp, err
}

// parseInSlot waits for a free parse slot, and fills request from a job file.
func (ah *apiHandler) parseInSlot(ctx context.Context, a *apiRequest, request proto.Message) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	select {
	case ah.parseSlots <- struct{}{}:
		defer func() { <-ah.parseSlots }()
		return a.populateMessage(request)
	case <-ctx.Done():
		return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the server is busy parsing other job files").Hint("retry the request later")
	}
}

// respondIfNotModified sets an ETag computed from body. If the client already has that ETag, it
// responds with 304 and returns true.
func respondIfNotModified(w http.ResponseWriter, r *http.Request, body []byte) bool {
	sum := sha256.Sum256(body)
	tag := `"` + hex.EncodeToString(sum[:12]) + `"`
	w.Header().Set("ETag", tag)
	for _, known := range strings.Split(r.Header.Get("If-None-Match"), ",") {
		if strings.TrimPrefix(strings.TrimSpace(known), "W/") == tag {
			w.WriteHeader(http.StatusNotModified)
			return true
		}
	}
	return false
}
