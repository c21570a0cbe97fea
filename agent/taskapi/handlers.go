package taskapi

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io"
	"mime"
	"net/http"
	"strings"
	"time"

	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"llmos/proto/bounds"
	"llmos/proto/compat"
	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/rankaddr"
)

const (
	maxProgressBytes     = 4 << 10          // same limit as for a printed progress line
	leaderRequestTimeout = 20 * time.Second // longer than a leader election
	protobufContentType  = "application/protobuf"
	requestDigestHeader  = "Llmos-Request-Digest" // one for each of SubmitJobRequest.request_digests
	supportedRoutes      = "GET /v1/task, POST /v1/progress, POST /v1/jobs and GET /v1/jobs/ID"
)

var httpStatusByErrorKind = map[pb.ErrorKind]int{
	pb.ErrorKind_ERROR_KIND_INVALID: http.StatusBadRequest, pb.ErrorKind_ERROR_KIND_DENIED: http.StatusForbidden, pb.ErrorKind_ERROR_KIND_NOT_FOUND: http.StatusNotFound,
	pb.ErrorKind_ERROR_KIND_CONFLICT: http.StatusConflict, pb.ErrorKind_ERROR_KIND_STALE_EPOCH: http.StatusConflict, pb.ErrorKind_ERROR_KIND_OUTDATED: http.StatusConflict,
	pb.ErrorKind_ERROR_KIND_NO_CAPACITY: http.StatusUnprocessableEntity, pb.ErrorKind_ERROR_KIND_LIMIT: http.StatusTooManyRequests,
	pb.ErrorKind_ERROR_KIND_UNAVAILABLE: http.StatusServiceUnavailable, pb.ErrorKind_ERROR_KIND_NOT_LEADER: http.StatusServiceUnavailable,
	pb.ErrorKind_ERROR_KIND_UNKNOWN: http.StatusGatewayTimeout, pb.ErrorKind_ERROR_KIND_TIMEOUT: http.StatusGatewayTimeout,
}

// responseMarshaler produces the same JSON as `llmos -o json`.
var responseMarshaler = protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true}

// ServeHTTP implements http.Handler.
func (t *TaskSocket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	err := t.authorize(w, r)
	if err == nil && (t.tryServeAttemptRequest(w, r) || t.tryServeStepContainer(w, r) || t.tryServeRounds(w, r) || t.tryProxyToCluster(w, r)) {
		return
	}
	var resp proto.Message
	if err == nil {
		resp, err = t.routeRequest(w, r)
	}
	switch {
	case err != nil:
		writeError(w, err)
	case resp == nil:
		w.WriteHeader(http.StatusNoContent)
	default:
		writeJSON(w, http.StatusOK, resp, "")
	}
}

// authorize returns an error unless the request comes from one of the task's processes.
func (t *TaskSocket) authorize(w http.ResponseWriter, r *http.Request) error {
	if t.isRequestFromTask(r.Context()) {
		return nil
	}
	w.Header().Set("Connection", "close")
	return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "this socket belongs to task %s, and the calling process is not part of that task", t.task.GetTask().GetId()).
		Hint("use your own task's socket, whose path is in $LLMOS_API")
}

func (t *TaskSocket) routeRequest(w http.ResponseWriter, r *http.Request) (proto.Message, error) {
	if !t.requestLimiter.Allow() {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the task exceeded the limit of %d requests per second", requestsPerSecond).Hint("report progress less often, such as every few steps")
	}
	job, ofJob := strings.CutPrefix(r.URL.Path, "/v1/jobs/")
	switch {
	case r.Method == http.MethodGet && r.URL.Path == "/v1/task":
		return t.handleGetTask(r.Context())
	case r.Method == http.MethodGet && r.URL.Path == "/v1/workdir": // for the CLI
		return t.handleGetWorkdir()
	case r.Method == http.MethodPost && r.URL.Path == "/v1/progress":
		return nil, t.handleProgress(w, r)
	case r.Method == http.MethodPost && r.URL.Path == "/v1/jobs":
		return t.handleSubmitJob(w, r)
	case r.Method == http.MethodGet && ofJob && job != "":
		return t.getJobFromLeader(r.Context(), job)
	}
	return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "the task API has no endpoint %s %s", r.Method, fault.Quoted(r.URL.Path)).Hint("the endpoints are %s", supportedRoutes)
}

func (t *TaskSocket) taskAttemptProto() *pb.Attempted {
	return &pb.Attempted{TaskId: t.task.GetTask().GetId(), Epoch: t.task.GetTask().GetEpoch()}
}

// handleGetTask returns the task's metadata. The peer list is fetched from the leader once, because
// it does not change during an attempt.
func (t *TaskSocket) handleGetTask(ctx context.Context) (proto.Message, error) {
	a, task := t.task, t.task.GetTask()
	v := &pb.TaskView{TaskId: task.GetId(), JobId: task.GetJobId(), JobName: a.GetJobName(), Queue: cmp.Or(a.GetQueue(), "default"), Epoch: task.GetEpoch(), Role: task.GetRole(),
		Index: task.GetIndex(), Rank: task.GetRank(), WorldSize: a.GetAttempt().GetWorldSize(), Node: t.api.Site.NodeName}
	for _, in := range a.GetInputs() {
		v.Inputs = append(v.Inputs, &pb.TaskInput{Artifact: in.GetName(), Path: in.GetPath()})
	}
	if v.WorldSize <= 1 {
		v.Peers = []*pb.TaskPeer{{Role: v.Role, Host: rankaddr.Host(t.api.Site.Node())}}
		return v, nil
	}
	t.mu.Lock()
	v.Peers = t.peers
	t.mu.Unlock()
	if v.Peers == nil {
		own, err := t.getJobFromLeader(ctx, "")
		if err != nil {
			return nil, err
		}
		v.Peers = own.GetPeers()
		t.mu.Lock()
		t.peers = v.Peers
		t.mu.Unlock()
	}
	return v, nil
}

func (t *TaskSocket) handleProgress(w http.ResponseWriter, r *http.Request) error {
	text, err := readBody(w, r, maxProgressBytes)
	if err != nil {
		return err
	}
	p, err := parseProgress(text)
	if err != nil {
		return err
	}
	p.TimeMS = time.Now().UnixMilli()
	t.api.OnProgress(t.task.GetTask().GetId(), p)
	return nil
}

// handleSubmitJob submits a job through the leader. The body is a job file, or a protobuf JobSpec
// if the client is llmos itself.
func (t *TaskSocket) handleSubmitJob(w http.ResponseWriter, r *http.Request) (*pb.SubmitForTaskResponse, error) {
	text, err := readBody(w, r, limits.SpecBytes)
	if err != nil {
		return nil, err
	}
	req := &pb.SubmitForTaskRequest{Task: t.taskAttemptProto(), RequestId: r.Header.Get("Idempotency-Key"), File: text}
	if kind, _, _ := mime.ParseMediaType(r.Header.Get("Content-Type")); kind == protobufContentType {
		req.File, req.Spec = nil, &pb.JobSpec{}
		if err := bounds.Unmarshal(text, req.Spec); err != nil {
			return nil, err
		}
	}
	for _, text := range r.Header.Values(requestDigestHeader) {
		digest, err := hex.DecodeString(text)
		if err != nil {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the header %s is not hexadecimal", requestDigestHeader).Hint("send a SHA-256 digest, or omit the header")
		}
		req.RequestDigests = append(req.RequestDigests, digest)
	}
	if req.RequestId == "" {
		req.RequestId = rand.Text() // makes retries of the RPC to the leader idempotent
	}
	ctx, done, err := t.beginLeaderRequest(r.Context())
	if err != nil {
		return nil, err
	}
	defer done()
	if req.Spec == nil { // the CLI uploads the changes itself
		ctx = metadata.AppendToOutgoingContext(ctx, compat.ChangedCodeMetadataKey, t.describeCodeChange(ctx))
	}
	resp, err := t.api.leaderClient().SubmitForTask(ctx, req)
	if kind := fault.Kind(err); kind == pb.ErrorKind_ERROR_KIND_UNKNOWN || kind == pb.ErrorKind_ERROR_KIND_TIMEOUT {
		return nil, fault.From(err).Hint("the job may have been submitted; to retry without creating a duplicate, send the header Idempotency-Key: %s", req.RequestId)
	}
	return resp, err
}

// getJobFromLeader returns the state of a job. An empty job means the task's own job.
func (t *TaskSocket) getJobFromLeader(ctx context.Context, job string) (*pb.GetForTaskResponse, error) {
	ctx, done, err := t.beginLeaderRequest(ctx)
	if err != nil {
		return nil, err
	}
	defer done()
	return t.api.leaderClient().GetForTask(ctx, &pb.GetForTaskRequest{Task: t.taskAttemptProto(), JobId: job})
}

// beginLeaderRequest applies the rate limit and timeout for a request to the leader.
func (t *TaskSocket) beginLeaderRequest(ctx context.Context) (context.Context, context.CancelFunc, error) {
	if !t.leaderLimiter.Allow() {
		return nil, nil, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the task exceeded the limit of %d server requests per second", leaderRequestsPerSecond).
			Hint("wait a second and try again; to submit many similar jobs, use a job array")
	}
	ctx, done := context.WithTimeout(ctx, leaderRequestTimeout)
	return ctx, done, nil
}

// readBody reads a request body of at most limit bytes.
func readBody(w http.ResponseWriter, r *http.Request, limit int64) ([]byte, error) {
	text, err := io.ReadAll(http.MaxBytesReader(w, r.Body, limit))
	if _, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the request body is larger than %d bytes", limit)
	}
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot read the request body: %w", err)
	}
	return text, nil
}

// writeError writes err as {"error": ...} with the HTTP status for its kind.
func writeError(w http.ResponseWriter, err error) {
	f := fault.From(err).Fault
	status, known := httpStatusByErrorKind[f.Kind]
	if !known {
		status = http.StatusInternalServerError
	}
	if status == http.StatusServiceUnavailable || status == http.StatusTooManyRequests {
		w.Header().Set("Retry-After", "1")
	}
	writeJSON(w, status, f, "error")
}

func writeJSON(w http.ResponseWriter, status int, m proto.Message, wrapperKey string) {
	text, err := responseMarshaler.Marshal(m)
	if err == nil && wrapperKey != "" {
		text, err = json.Marshal(map[string]json.RawMessage{wrapperKey: text})
	}
	if err != nil { // not expected, because messages contain only valid UTF-8
		status, text = http.StatusInternalServerError, []byte(`{"error": {"message": "cannot encode the response"}}`)
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_, _ = w.Write(append(text, '\n'))
}
