package web

import (
	"net/http"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// TestJobFileOfDeniedCallerIsNotParsed sends an invalid job file. Parsing the file would result in
// status 400.
func TestJobFileOfDeniedCallerIsNotParsed(t *testing.T) {
	handler := newTestHandler(&fakeClusterService{fail: deniedf("bob is not allowed to submit jobs")})
	w := serveRequest(handler, newUserRequest("POST", "/api/v1/jobs", "[", "Content-Type: "+contentTypeYAML))
	if w.Code != http.StatusForbidden {
		t.Errorf("POST /api/v1/jobs returned status %d and %s, want status 403", w.Code, w.Body)
	}
}

func TestJSONBodyWithTooManyObjectsIsRejected(t *testing.T) {
	objects := strings.Repeat("{},", maxBodyObjects)
	const want = "the request body has 200003 JSON objects; the limit is 200000 (hint: split the request into smaller requests)"
	if err := unmarshalBody([]byte(`{"spec": {"roles": [`+objects+`{}]}}`), &pb.SubmitJobRequest{}); err == nil || err.Error() != want {
		t.Errorf("unmarshalBody() = %v, want %s", err, want)
	}
	if err := unmarshalBody([]byte(`{"spec": {"name": "\"`+objects+`"}}`), &pb.SubmitJobRequest{}); err != nil {
		t.Errorf("unmarshalBody() with braces in a string = %v, want nil", err)
	}
}
