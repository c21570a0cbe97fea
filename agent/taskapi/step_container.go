package taskapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"llmos/agent/exec"
	"llmos/agent/image"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
)

const (
	maxContainerRequestBytes = 64 << 10
	minImagePollDelay        = 50 * time.Millisecond
	maxImagePollDelay        = time.Second
	maxImagePollFailures     = 120
)

// ImageStore unpacks imported images. See content.Manager.
type ImageStore interface {
	UnpackStepImage(ctx context.Context, a *pb.Assignment, in *pb.AssignedInput) (dir string, err error)
}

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
	if t.api.Site.ImportsStepImage(t.task, req.Image) {
		if container.Imported, err = t.prepareStepImage(r.Context(), req.Image, container.ApptainerPath != ""); err != nil {
			return fmt.Errorf("--container-image: %w", err)
		}
	}
	if container.Imported != nil {
		container.Args = append(container.Args, slurm.NoRuntimeArgument)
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

// prepareStepImage waits for the import of an image, and unpacks it. It returns nil if Apptainer must pull the image instead.
func (t *TaskSocket) prepareStepImage(ctx context.Context, name string, hasApptainer bool) (*exec.StepImage, error) {
	for polls, failures := 0, 0; ; polls++ {
		resp, err := t.api.leaderClient().GetStepImage(ctx, &pb.StepImageRequest{Task: t.taskAttemptProto(), Image: name})
		switch {
		case err != nil:
			if failures++; failures == maxImagePollFailures || fault.From(err).Fault.Kind == pb.ErrorKind_ERROR_KIND_INVALID {
				return nil, err
			}
		case resp.Content != nil:
			return t.unpackStepImage(ctx, resp.Content)
		case resp.Problem != "" && hasApptainer:
			return nil, nil
		case resp.IsFinal:
			return nil, errors.New(resp.Problem)
		}
		if err := ctxtime.Sleep(ctx, backoff.Delay(minImagePollDelay, maxImagePollDelay, polls)); err != nil {
			return nil, err
		}
	}
}

func (t *TaskSocket) unpackStepImage(ctx context.Context, in *pb.AssignedInput) (*exec.StepImage, error) {
	dir, err := t.api.Images.UnpackStepImage(ctx, t.task, in)
	if err != nil {
		return nil, err
	}
	root, config, err := image.Open(dir)
	return &exec.StepImage{Root: root, Env: config.Env}, err
}
