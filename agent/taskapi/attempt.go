package taskapi

import (
	"encoding/json"
	"errors"
	"net/http"
	"strings"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

const (
	attemptWatchPath       = "/v1/attempt/watch"
	attemptNextPath        = "/v1/attempt/next"
	maxAttemptRequestBytes = 4 << 10 // body limit for both attempt endpoints
	maxErrorTextBytes      = 200     // a program's error message is truncated to this length
)

// Parking returns the registry of tasks whose processes can be parked.
func (s *Server) Parking() *ParkingRegistry {
	if s == nil {
		return nil
	}
	return &s.parking
}

// tryServeAttemptRequest serves the requests with which a program waits for its attempt to end or
// for the next attempt. Neither request has a timeout. It returns false for any other request.
func (t *TaskSocket) tryServeAttemptRequest(w http.ResponseWriter, r *http.Request) bool {
	if r.Method != http.MethodPost || r.URL.Path != attemptWatchPath && r.URL.Path != attemptNextPath {
		return false
	}
	variables, err := t.waitForAttemptChange(w, r)
	switch {
	case r.Context().Err() != nil:
		// The socket is closing. Send no response, so that the program retries on the next socket.
		panic(http.ErrAbortHandler)
	case errors.Is(err, errParkingRejected):
		writeError(w, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the processes of task %s cannot be reused by the next attempt", t.task.GetTask().GetId()).
			Hint("processes are reused only after another rank fails, in a job that sets on_failure: replace and has no image"))
	case err != nil:
		writeError(w, err)
	case variables == nil:
		w.WriteHeader(http.StatusNoContent)
	default:
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(map[string]any{"variables": variables})
	}
	return true
}

func (t *TaskSocket) waitForAttemptChange(w http.ResponseWriter, r *http.Request) (variables map[string]string, err error) {
	text, err := readBody(w, r, maxAttemptRequestBytes)
	if err != nil {
		return nil, err
	}
	var body struct {
		Task  string `json:"task_id"`
		Error string `json:"error"`
	}
	if json.Unmarshal(text, &body) != nil || body.Task == "" {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the request body must be a JSON object with a task_id").At("task_id", 0).
			Hint(`send {"task_id": "$LLMOS_TASK_ID"}`)
	}
	slot := t.api.parking.Lookup(t.task.GetTask().GetId())
	switch {
	case slot == nil:
		return nil, errParkingRejected
	case r.URL.Path == attemptWatchPath:
		return nil, slot.WaitForAttemptEnd(r.Context(), body.Task)
	}
	reason, _, _ := strings.Cut(body.Error, "\n")
	return slot.WaitForNextAttempt(r.Context(), body.Task, strings.ToValidUTF8(reason[:min(len(reason), maxErrorTextBytes)], ""))
}
