package trainer

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"os"
	"strings"
	"time"
)

// This file implements in-place restart for jobs with on_failure: replace. When another rank is
// lost, training continues in the same process. The code is the Go equivalent of llmos.restartable
// in Python, and uses two requests on the task socket.

// Backoff bounds for retrying an unreachable agent.
const (
	minAgentRetryDelay = 10 * time.Millisecond
	maxAgentRetryDelay = time.Second
)

// spareOfEnvVar names the environment variable that is set in a spare process, which has no rank
// yet.
const spareOfEnvVar = "LLMOS_SPARE_OF"

// errAttemptEnded is the cancellation cause when llmos ends an attempt but keeps the process.
var errAttemptEnded = errors.New("the attempt has ended")

// RunRestartable calls train once for each attempt that reuses this process, after updating the
// environment variables for that attempt.
//
// isPeerLoss reports whether an error from train was caused by the loss of another rank. Any other
// error is returned, unless llmos ended the attempt. onRestart receives each error after which the
// process waits for the next attempt.
func RunRestartable(ctx context.Context, train func(context.Context) error, isPeerLoss func(error) bool, onRestart func(error)) error {
	if os.Getenv("LLMOS_API") == "" {
		return train(ctx)
	}
	if task := os.Getenv("LLMOS_TASK_ID"); os.Getenv(spareOfEnvVar) != "" {
		if status, _ := callAgentWithRetry(ctx, "watch", task, ""); status != http.StatusNoContent || !waitForNextAttempt(ctx, task, "") {
			return errors.New("this spare task is no longer needed")
		}
	}
	for {
		if again, err := runAttempt(ctx, train, isPeerLoss, onRestart); !again {
			return err
		}
	}
}

func runAttempt(ctx context.Context, train func(context.Context) error, isPeerLoss func(error) bool, onRestart func(error)) (again bool, err error) {
	task := os.Getenv("LLMOS_TASK_ID")
	running, end := context.WithCancelCause(ctx)
	defer end(nil)
	rejected := make(chan struct{})
	go func() {
		switch status, _ := callAgentWithRetry(running, "watch", task, ""); {
		case status == http.StatusNoContent:
			end(errAttemptEnded)
		case status != 0:
			close(rejected)
		}
	}()
	err = train(running)
	select {
	case <-rejected:
		return false, err
	default:
	}
	if err == nil || ctx.Err() != nil || !isPeerLoss(err) && running.Err() == nil {
		return false, err
	}
	onRestart(err)
	return waitForNextAttempt(ctx, task, err.Error()), err
}

// waitForNextAttempt blocks until the process is assigned to a new task, and then sets that task's
// environment variables. It returns false if the process is not reused.
func waitForNextAttempt(ctx context.Context, task, reason string) bool {
	status, env := callAgentWithRetry(ctx, "next", task, reason[:min(len(reason), 400)])
	if status != http.StatusOK {
		return false
	}
	for _, v := range os.Environ() {
		if name, _, _ := strings.Cut(v, "="); strings.HasPrefix(name, "LLMOS_RESUME") || name == spareOfEnvVar {
			_ = os.Unsetenv(name)
		}
	}
	for name, value := range env {
		_ = os.Setenv(name, value) // the agent sends only valid names
	}
	return true
}

var agentClient = &http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "unix", os.Getenv("LLMOS_API"))
}}}

// callAgentWithRetry sends a request to the agent, and retries while the agent is unreachable. The
// status is 0 if ctx was canceled first.
func callAgentWithRetry(ctx context.Context, action, task, reason string) (status int, env map[string]string) {
	body, _ := json.Marshal(map[string]string{"task_id": task, "error": reason}) // marshaling strings cannot fail
	for delay := minAgentRetryDelay; ; delay = min(2*delay, maxAgentRetryDelay) {
		if status, env, err := callAgent(ctx, action, body); err == nil {
			return status, env
		}
		select {
		case <-ctx.Done():
			return 0, nil
		case <-time.After(delay):
		}
	}
}

func callAgent(ctx context.Context, action string, body []byte) (status int, env map[string]string, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://llmos/v1/attempt/"+action, bytes.NewReader(body))
	if err != nil {
		return 0, nil, err
	}
	resp, err := agentClient.Do(req)
	if err != nil {
		return 0, nil, err
	}
	defer resp.Body.Close()
	var reply struct {
		Variables map[string]string `json:"variables"`
	}
	if resp.StatusCode == http.StatusOK {
		err = json.NewDecoder(resp.Body).Decode(&reply)
	}
	return resp.StatusCode, reply.Variables, err
}
