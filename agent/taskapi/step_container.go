package taskapi

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"

	"llmos/agent/exec"
	"llmos/proto/slurm"
)

const maxContainerRequestBytes = 64 << 10

// tryServeStepContainer serves slurm.ContainerPath, and returns false for any other request. The
// response follows when the container has exited, and an error is plain text. The client disconnects
// once the container runs.
func (t *TaskSocket) tryServeStepContainer(w http.ResponseWriter, r *http.Request) bool {
	if r.Method != http.MethodPost || r.URL.Path != slurm.ContainerPath {
		return false
	}
	err := t.runStepContainer(w, r)
	if r.Context().Err() != nil {
		panic(http.ErrAbortHandler) // the client repeats the request on the next agent's socket
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusUnprocessableEntity)
	}
	return true
}

func (t *TaskSocket) runStepContainer(w http.ResponseWriter, r *http.Request) error {
	// The server detects a disconnect only after the whole body is read.
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxContainerRequestBytes))
	if err != nil {
		return err
	}
	var req slurm.ContainerRequest
	if err := json.Unmarshal(body, &req); err != nil {
		return err
	}
	container, err := t.api.Site.StepContainer(t.task, req)
	if err != nil {
		return err
	}
	select { // the shim accepts requests once it has reported the start
	case <-t.started:
	case <-r.Context().Done():
	}
	if err := exec.RunStepContainer(r.Context(), t.api.Site.TaskDir(t.task.GetTask().GetId()), container); err != nil {
		return fmt.Errorf("--container-image: %w", err)
	}
	return nil
}
