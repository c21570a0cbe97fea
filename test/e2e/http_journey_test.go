package e2e

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/rig/mockhub"
	"llmos/test/harness/wait"
)

// call sends a request for a path under /api/v1, checks the status and returns the response. A body
// that starts with "name:" is sent as a job file.
func (w *httpAPIClient) call(wantStatus int, method, path, body string) string {
	w.t.Helper()
	header := http.Header{}
	if strings.HasPrefix(body, "name:") {
		header.Set("Content-Type", "application/yaml")
	}
	status, response := w.doWithHeader(method, "/api/v1"+path, body, header)
	if status != wantStatus {
		w.t.Fatalf("%s %s returned %d %s, want status %d", method, path, status, response, wantStatus)
	}
	return string(response)
}

func (w *httpAPIClient) requireText(response, want string) {
	w.t.Helper()
	if !strings.Contains(response, want) {
		w.t.Fatalf("the response is %s, want text that contains %s", response, want)
	}
}

func (w *httpAPIClient) decode(response string, m proto.Message) {
	w.t.Helper()
	if err := protojson.Unmarshal([]byte(response), m); err != nil {
		w.t.Fatal(err)
	}
}

// runToSuccess submits a job file and waits until the job has succeeded.
func (w *httpAPIClient) runToSuccess(file string) {
	w.t.Helper()
	job := &pb.SubmitJobResponse{}
	w.decode(w.call(200, "POST", "/jobs", file), job)
	w.call(200, "GET", "/jobs/"+job.JobId+":watch", "")
	w.requireText(w.call(200, "GET", "/jobs/"+job.JobId+"?fields=job.state,job.reason", ""), "JOB_STATE_SUCCEEDED")
}

// waitForReplicas waits until a service has exactly count replicas, which are ready and run revision.
func (w *httpAPIClient) waitForReplicas(service string, revision uint64, count int) {
	w.t.Helper()
	wait.NoError(w.t, func() error {
		v := &pb.JobView{}
		w.decode(w.call(200, "GET", "/jobs/"+service, ""), v)
		isUnwanted := func(r *pb.ReplicaView) bool { return !r.Status.GetReady() || r.Status.Revision != revision }
		if len(v.Replicas) != count || slices.ContainsFunc(v.Replicas, isUnwanted) {
			return fmt.Errorf("the service has the replicas %v, want %d ready replicas of revision %d", v.Replicas, count, revision)
		}
		return nil
	})
}

// waitForAnswer waits until the model "chat" responds with want through a gateway.
func waitForAnswer(t *testing.T, gateway, key, want string) {
	t.Helper()
	wait.NoError(t, func() error {
		body := strings.NewReader(`{"model": "chat", "messages": [{"role": "user", "content": "hello"}]}`)
		req, err := http.NewRequestWithContext(t.Context(), "POST", "http://"+gateway+"/v1/chat/completions", body)
		if err != nil {
			return err
		}
		req.Header.Set("Authorization", "Bearer "+key)
		req.Header.Set("Content-Type", "application/json")
		resp, err := (&http.Client{Timeout: wait.Timeout}).Do(req)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		answer, err := io.ReadAll(resp.Body)
		if err == nil && !strings.Contains(string(answer), strconv.Quote(want)) {
			return fmt.Errorf("the model responded with %s, want %q", answer, want)
		}
		return err
	})
}

// startHubWithBaseModel starts a hub with the model acme/base, for the agents that start later.
func startHubWithBaseModel(t *testing.T) *mockhub.Hub {
	t.Helper()
	hub := mockhub.Start()
	t.Cleanup(hub.Close)
	t.Setenv("HF_ENDPOINT", hub.URL)
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "weights"), []byte("base"), 0o644); err != nil {
		t.Fatal(err)
	}
	if _, err := hub.Add(mockhub.Repo{ID: "acme/base", Dir: dir}); err != nil {
		t.Fatal(err)
	}
	return hub
}

// journeySweep appends the parameter to the base model's weights, and reports it as the loss.
const journeySweep = `name: tune
command: |
  mkdir out
  echo "$(cat $LLMOS_INPUTS/base/weights)-$LLMOS_PARAM_LR" > out/weights
  echo @llmos step=1 loss=$LLMOS_PARAM_LR
resources: {cpu: 100m}
inputs: ["hf://acme/base"]
sweep: {grid: {lr: [1, 2]}, metric: loss}
outputs: [{path: out, artifact: model, tag: best}]
`

// journeyTraining continues from the best run and saves a checkpoint.
const journeyTraining = `name: more
command: |
  cd $LLMOS_CHECKPOINT_DIR
  mkdir .new
  echo "$(cat $LLMOS_INPUTS/model/weights)-more" > .new/weights
  mv .new step-5
resources: {cpu: 100m}
inputs: ["model:best"]
checkpoint: {keep: 1}
`

// journeyService returns the file of a service that responds with the weights in input.
func journeyService(input string) string {
	return fmt.Sprintf(`name: chat
kind: service
command: WORD=$(cat $LLMOS_INPUTS/*/weights) exec python3 -c "$ENGINE"
env: {ENGINE: %q}
resources: {cpu: 100m, gpus: 1}
inputs: [%q]
`, echoServerProgram, input)
}

// TestTrainAndServeThroughHTTPOnly keeps one of two GPUs busy until the last step, so the update and
// the rollback need the old replica's capacity.
func TestTrainAndServeThroughHTTPOnly(t *testing.T) {
	skipIfShort(t)
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip("the test's model server needs python3")
	}
	hub := startHubWithBaseModel(t)
	gateway := fixture.FreeAddr(t)
	c := startClusterWith(t, rig.Config{Servers: 1, Agents: 1, Devices: "2xH100-80GB",
		ServerArgs: func(int) []string { return []string{"--gateway", gateway} }}, testTimeout)
	w := newHTTPAPIClient(t, c, c.Servers[0].Addr)
	w.call(200, "POST", "/jobs", "name: other\ncommand: exec sleep 3600\nresources: {cpu: 100m, gpus: 1}")

	w.call(200, "POST", "/jobs:plan", journeySweep)
	if got := hub.Downloads(); len(got) > 0 {
		t.Errorf("the dry run downloaded %v, want nothing", got)
	}
	w.runToSuccess(journeySweep)
	w.requireText(w.call(200, "GET", "/runs?job_ids=tune", ""), `"best_job_id":"tune-1_0"`)

	key := &pb.CreateAccessKeyResponse{}
	w.decode(w.call(200, "POST", "/keys", `{"queue": "default"}`), key)
	w.call(200, "POST", "/jobs?update", journeyService("model:best"))
	w.runToSuccess(journeyTraining)
	w.waitForReplicas("chat", 1, 1)
	waitForAnswer(t, gateway, key.Key, "base-1")
	w.requireText(w.call(409, "POST", "/jobs/chat:rollback", ""), "only one revision")

	w.call(400, "POST", "/jobs?stop_first", journeyService("model:best"))
	w.call(404, "POST", "/jobs?update", journeyService("checkpoint://more@6"))
	w.call(200, "POST", "/jobs?update&stop_first", journeyService("more@5"))
	w.waitForReplicas("chat", 2, 1)
	waitForAnswer(t, gateway, key.Key, "base-1-more")
	wait.For(t, "the end of the rollout", func() bool {
		return strings.Contains(w.call(200, "GET", "/jobs/chat?fields=job.serving.rollout", ""), "ROLLOUT_STATE_DONE")
	})

	w.requireText(w.call(409, "POST", "/jobs/chat:rollback", ""), `"field":"stop_first"`)
	const rollback = `{"stop_first": true, "request_id": "once"}`
	w.call(200, "POST", "/jobs/chat:rollback", rollback)
	w.requireText(w.call(200, "POST", "/jobs/chat:rollback", rollback), `"repeated_request":true`)
	w.waitForReplicas("chat", 3, 1)
	waitForAnswer(t, gateway, key.Key, "base-1")

	w.call(200, "POST", "/jobs/other:stop", "")
	w.call(200, "POST", "/jobs/chat:scale", `{"replicas_min": 2, "replicas_max": 2}`)
	w.waitForReplicas("chat", 3, 2)
}
