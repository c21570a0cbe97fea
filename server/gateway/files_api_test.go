package gateway

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"mime/multipart"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/server/gateway/openai"
	"llmos/server/gateway/routes"
	"llmos/test/harness/wait"
)

// startBatchGateway starts a gateway that stores batch files in dir and has the given gateways as
// peers. Its service m echoes the prompt. It also returns the API keys of two users.
func startBatchGateway(t *testing.T, dir string, peers ...*testGateway) (r *testGateway, ann, bob string) {
	t.Helper()
	r = startTestGateway(t, func(c *Config) {
		c.KeylessUIDs, c.FilesDir = nil, dir
		c.ListGateways = func(context.Context) ([]string, error) {
			urls := []string{"http://127.0.0.1:1"} // This address stands for a peer gateway that is down.
			for _, d := range peers {
				urls = append(urls, d.URL())
			}
			return urls, nil
		}
	})
	var response [2]string
	for i := range response {
		text, record := routes.NewAccessKey(bytes.Repeat([]byte{byte(i + 1)}, routes.KeyIDBytes+routes.KeySecretBytes))
		record.Queue, response[i] = "default", text
		r.routes.Keys = append(r.routes.Keys, record)
	}
	r.addService("m", &pb.ServiceSpec{}, startHTTPEngine(t, func(w http.ResponseWriter, req *http.Request) {
		body, _ := io.ReadAll(req.Body)
		if strings.Contains(string(body), "wrong") {
			http.Error(w, `{"error": {"message": "what?"}}`, http.StatusBadRequest)
			return
		}
		fmt.Fprintf(w, `{"id":"x","of":%s,"usage":{"prompt_tokens":2,"completion_tokens":3,`+
			`"prompt_tokens_details":{"cached_tokens":1},"completion_tokens_details":{"reasoning_tokens":2}}}`, body)
	}))
	return r, response[0], response[1]
}

// requestJSON sends a request with an API key, decodes the JSON response into out, and returns the
// status code.
func (r *testGateway) requestJSON(key, method, path, body string, out any) (statusCode int) {
	r.t.Helper()
	status, _, text := r.sendRequest(method, path, body, "Authorization", "Bearer "+key, "Content-Type", "application/json")
	if out != nil {
		if err := json.Unmarshal([]byte(text), out); err != nil {
			r.t.Fatalf("%s %s returned %d %q, want valid JSON: %v", method, path, status, text, err)
		}
	}
	return status
}

// multipartUploadBody returns the body and content type of a multipart file upload, as OpenAI
// clients send it.
func multipartUploadBody(purpose, content string) (text, kind string) {
	var b strings.Builder
	w := multipart.NewWriter(&b)
	_ = w.WriteField("purpose", purpose)
	part, _ := w.CreateFormFile("file", "in.jsonl")
	_, _ = io.WriteString(part, content)
	_ = w.Close()
	return b.String(), w.FormDataContentType()
}

func (r *testGateway) uploadFile(key, content string) (f openai.File) {
	r.t.Helper()
	text, kind := multipartUploadBody("batch", content)
	status, _, body := r.sendRequest("POST", "/v1/files", text, "Authorization", "Bearer "+key, "Content-Type", kind)
	if err := json.Unmarshal([]byte(body), &f); err != nil || status != 200 || f.Bytes != int64(len(content)) || f.Filename != "in.jsonl" {
		r.t.Fatalf("POST /v1/files returned %d %s, want 200 with the name and size of the uploaded file", status, body)
	}
	return f
}

func batchInputLines(contents ...string) string {
	var b strings.Builder
	for i, c := range contents {
		fmt.Fprintf(&b, `{"custom_id":"r%d","method":"POST","url":"/v1/chat/completions","body":{"model":"m","messages":[{"role":"user","content":%q}]}}`+"\n", i, c)
	}
	return b.String()
}

// runBatch creates a batch from an uploaded file and waits for the batch to finish.
func (r *testGateway) runBatch(key, file string) openai.Batch {
	r.t.Helper()
	var b openai.Batch
	if status := r.requestJSON(key, "POST", "/v1/batches", `{"input_file_id":"`+file+`","endpoint":"/v1/chat/completions","completion_window":"24h","metadata":{"a":"b"}}`, &b); status != 200 {
		r.t.Fatalf("POST /v1/batches returned status %d, want 200", status)
	}
	return r.waitForBatch(key, b.ID)
}

func (r *testGateway) waitForBatch(key, id string) (b openai.Batch) {
	r.t.Helper()
	wait.For(r.t, "batch "+id+" to finish", func() bool {
		if status := r.requestJSON(key, "GET", "/v1/batches/"+id, "", &b); status != 200 {
			r.t.Fatalf("GET /v1/batches/%s returned status %d, want 200", id, status)
		}
		return b.IsTerminal()
	})
	return b
}

// TestBatchIsAccessibleViaAnyGatewayOnlyWithItsAPIKey runs an OpenAI-style batch through each of
// three gateways, and checks that another API key cannot see the batch or its files.
func TestBatchIsAccessibleViaAnyGatewayOnlyWithItsAPIKey(t *testing.T) {
	home, ann, bob := startBatchGateway(t, t.TempDir())
	other, _, _ := startBatchGateway(t, t.TempDir(), home)
	bare, _, _ := startBatchGateway(t, "", home)
	for _, r := range []*testGateway{home, other, bare} {
		in := r.uploadFile(ann, batchInputLines("one", "wrong", "two"))
		if r == other { // Use an input file that the first gateway stores.
			in = home.uploadFile(ann, batchInputLines("one", "wrong", "two"))
		}
		b := r.runBatch(ann, in.ID)
		if b.Status != openai.StatusCompleted || b.Counts != (openai.RequestCounts{Total: 3, Completed: 2, Failed: 1}) || b.Usage.Total != 10 || b.Metadata["a"] != "b" || b.CompletedAt == 0 {
			t.Fatalf("the finished batch is %+v, want completed with 2 of 3 requests successful, 10 tokens and its metadata", b)
		}
		for file, want := range map[openai.NullableString][]string{b.OutputFile: {`"custom_id":"r0"`, `"custom_id":"r2"`, `"status_code":200`}, b.ErrorFile: {`"custom_id":"r1"`, `"status_code":400`, "what?"}} {
			_, _, text := r.sendRequest("GET", "/v1/files/"+string(file)+"/content", "", "Authorization", "Bearer "+ann)
			for _, w := range want {
				if !strings.Contains(text, w) {
					t.Errorf("the batch result file lacks %s; content: %s", w, text)
				}
			}
		}
		for _, c := range [][2]string{{"GET", "/v1/files/" + in.ID}, {"GET", "/v1/files/" + in.ID + "/content"}, {"DELETE", "/v1/files/" + in.ID}, {"GET", "/v1/batches/" + b.ID}, {"POST", "/v1/batches/" + b.ID + "/cancel"}} {
			if status := r.requestJSON(bob, c[0], c[1], "", nil); status != 404 && status != 503 { // The status can be 503, because the peer that is down might store the object.
				t.Errorf("%s %s with another user's API key returned status %d, want 404 or 503", c[0], c[1], status)
			}
		}
		var list struct{ Data []openai.File }
		if r.requestJSON(ann, "GET", "/v1/files?purpose=batch", "", &list); !slices.ContainsFunc(list.Data, func(f openai.File) bool { return f.ID == in.ID }) {
			t.Errorf("GET /v1/files returned %+v, want the uploaded file listed", list)
		}
		if r.requestJSON(bob, "GET", "/v1/files", "", &list); len(list.Data) != 0 {
			t.Errorf("GET /v1/files with another user's API key returned %+v, want an empty list", list)
		}
		long, kind := multipartUploadBody("other", strings.Repeat("x", 1<<20))
		if status, _, text := r.sendRequest("POST", "/v1/files", long, "Authorization", "Bearer "+ann, "Content-Type", kind); status != 400 || !strings.Contains(text, "unsupported purpose") {
			t.Errorf("uploading a file with an unsupported purpose returned %d %s, want 400 \"unsupported purpose\"", status, text)
		}
		if status := r.requestJSON(ann, "DELETE", "/v1/files/"+in.ID, "", nil); status != 200 {
			t.Errorf("DELETE of the input file returned status %d, want 200", status)
		}
		if status := home.requestJSON(ann, "GET", "/v1/files/"+in.ID, "", nil); status == 200 {
			t.Error("GET of a deleted file returned status 200, want an error status")
		}
	}
}

// TestBatchWithInvalidLineFailsWithLineNumber checks that a batch fails validation, and sends no
// requests, if its input file has an invalid line.
func TestBatchWithInvalidLineFailsWithLineNumber(t *testing.T) {
	r, ann, _ := startBatchGateway(t, t.TempDir())
	for content, want := range map[string]openai.BatchError{
		batchInputLines("one") + "{]\n":                                   {Code: "invalid_request", Line: 2, Message: "the line is not a valid JSON request: invalid character ']' looking for beginning of object key string"},
		strings.Replace(batchInputLines("x"), "chat/", "", 1):             {Code: "invalid_request", Line: 1, Message: "the request's url is /v1/completions, but the batch's endpoint is /v1/chat/completions"},
		strings.Replace(batchInputLines("x"), `"m"`, `"n"`, 1):            {Code: "model_not_found", Message: "no service serves the model n; to list the available models, call models.list"},
		strings.Replace(batchInputLines("x"), `"custom_id":"r0",`, "", 1): {Code: "invalid_request", Line: 1, Message: "the request has no custom_id"},
	} {
		b := r.runBatch(ann, r.uploadFile(ann, content).ID)
		if b.Status != openai.StatusFailed || b.Errors == nil || len(b.Errors.Data) != 1 || b.Errors.Data[0] != want || b.OutputFile != "" || b.FailedAt == 0 {
			t.Errorf("the batch with input %s is %+v with errors %+v, want it failed with the error %+v", content, b, b.Errors, want)
		}
	}
}

func TestInterruptedOrRejectedUploadLeavesNoFiles(t *testing.T) {
	dir := t.TempDir()
	r, ann, _ := startBatchGateway(t, dir)
	whole, kind := multipartUploadBody("batch", batchInputLines("one"))
	head := fmt.Sprintf("POST /v1/files HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer %s\r\nContent-Type: %s\r\nContent-Length: %d\r\n\r\n", ann, kind, len(whole))
	nc := r.dial()
	_, _ = io.WriteString(nc, head+whole[:len(whole)/2])
	_ = nc.(interface{ CloseWrite() error }).CloseWrite()
	_, _ = io.Copy(io.Discard, nc) // Wait until the gateway closes the connection.
	_ = nc.Close()
	for _, bad := range [][2]string{{"POST", "the multipart form is incomplete"}, {"", "purpose"}} {
		text, kind := multipartUploadBody("fine-tune", "x")
		if bad[0] != "" {
			text = text[:len(text)-20]
		}
		if status, _, body := r.sendRequest("POST", "/v1/files", text, "Authorization", "Bearer "+ann, "Content-Type", kind); status != 400 || !strings.Contains(body, bad[1]) {
			t.Errorf("an invalid upload returned %d %s, want 400 with %q", status, body, bad[1])
		}
	}
	entries, err := os.ReadDir(dir)
	if err != nil || len(entries) != 1 {
		t.Errorf("ReadDir() of the file store = %v, %v, want only the store ID file", entries, err)
	}
}

// TestBatchResumesAfterGatewayRestart checks that a restarted gateway resumes an unfinished batch
// and deletes incomplete files.
func TestBatchResumesAfterGatewayRestart(t *testing.T) {
	dir := t.TempDir()
	before, ann, _ := startBatchGateway(t, dir)
	in := before.uploadFile(ann, batchInputLines("one", "two"))
	b := before.runBatch(ann, in.ID)
	before.end()
	path := filepath.Join(dir, b.ID+".json")
	kept, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	// Simulate a gateway that exited before it wrote the batch's final status.
	under := strings.Replace(string(kept), `"status":"completed"`, `"status":"in_progress"`, 1)
	for name, text := range map[string]string{b.ID + ".json": under, ".new.1": "x", "file-lost.data": "x"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	after, _, _ := startBatchGateway(t, dir)
	again := after.waitForBatch(ann, b.ID)
	if again.Status != openai.StatusCompleted || again.Counts.Completed != 2 || again.OutputFile == b.OutputFile {
		t.Errorf("the batch after the gateway restart is %+v, want completed with 2 requests and a new output file", again)
	}
	after.end() // Stopping the gateway waits for the batch's cleanup.
	entries, _ := os.ReadDir(dir)
	if len(entries) != 1+2+1+2 { // Expect the store ID, two files each for the input and output, and the batch record.
		t.Errorf("the file store directory contains %v, want 6 files", entries)
	}
}

// TestCanceledBatchKeepsResultsAndListsUnfinishedRequests cancels a batch while an engine is
// processing it. Completed results are kept, and each remaining request gets an error that gives
// the reason.
func TestCanceledBatchKeepsResultsAndListsUnfinishedRequests(t *testing.T) {
	r, ann, _ := startBatchGateway(t, t.TempDir())
	taken, release := make(chan struct{}, 1), make(chan struct{})
	r.addService("slow", &pb.ServiceSpec{Traffic: &pb.TrafficSpec{Concurrency: 1}}, startRawEngine(t, func(nc net.Conn, in *bufio.Reader) {
		if req, err := http.ReadRequest(in); err == nil {
			_, _ = io.Copy(io.Discard, req.Body)
			taken <- struct{}{}
			<-release
			_, _ = io.WriteString(nc, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}")
		}
	}))
	in := r.uploadFile(ann, strings.ReplaceAll(batchInputLines("one", "two", "three"), `"m"`, `"slow"`))
	var b openai.Batch
	r.requestJSON(ann, "POST", "/v1/batches", `{"input_file_id":"`+in.ID+`","endpoint":"/v1/chat/completions","completion_window":"24h"}`, &b)
	<-taken
	if status := r.requestJSON(ann, "DELETE", "/v1/files/"+in.ID, "", nil); status != 400 {
		t.Errorf("DELETE of a running batch's input file returned status %d, want 400", status)
	}
	if status := r.requestJSON(ann, "POST", "/v1/batches/"+b.ID+"/cancel", "", &b); status != 200 || b.Status != openai.StatusCancelling {
		t.Errorf("canceling the batch returned %d %+v, want 200 with the status cancelling", status, b)
	}
	close(release)
	if b = r.waitForBatch(ann, b.ID); b.Status != openai.StatusCancelled || b.Counts.Completed+b.Counts.Failed != 3 || b.Counts.Failed == 0 {
		t.Errorf("the canceled batch is %+v, want the status cancelled and 3 finished requests, at least 1 of them failed", b)
	}
	if _, _, text := r.sendRequest("GET", "/v1/files/"+string(b.ErrorFile)+"/content", "", "Authorization", "Bearer "+ann); !strings.Contains(text, `"error":{"code":"batch_cancelled"`) {
		t.Errorf("the batch's error file contains %s, want a batch_cancelled error", text)
	}
	if status := r.requestJSON(ann, "POST", "/v1/batches/"+b.ID+"/cancel", "", nil); status != 400 {
		t.Errorf("canceling the batch a second time returned status %d, want 400", status)
	}
}

func TestBatchOutputFileExpiresAtRequestedTime(t *testing.T) {
	r, key, _ := startBatchGateway(t, t.TempDir())
	in := r.uploadFile(key, batchInputLines("one", "wrong", "two"))
	for expiry, want := range map[string]openai.NullableInt{ // 0 means that the request is rejected
		`null`:                                      30 * 24 * 3600,
		`{"anchor":"created_at","seconds":3600}`:    3600,
		`{"anchor":"created_at","seconds":3599}`:    0,
		`{"anchor":"created_at","seconds":2592001}`: 0,
		`{"anchor":"completed_at","seconds":3600}`:  0,
	} {
		var b openai.Batch
		status := r.requestJSON(key, "POST", "/v1/batches", `{"input_file_id":"`+in.ID+`","endpoint":"/v1/chat/completions","completion_window":"24h","output_expires_after":`+expiry+`}`, &b)
		if want == 0 {
			if status != http.StatusBadRequest {
				t.Errorf("POST /v1/batches with expiry %s returned status %d, want 400", expiry, status)
			}
			continue
		}
		b = r.waitForBatch(key, b.ID)
		for _, id := range []openai.NullableString{b.OutputFile, b.ErrorFile} {
			var f openai.File
			if r.requestJSON(key, "GET", "/v1/files/"+string(id), "", &f); f.ExpiresAt-f.CreatedAt != want {
				t.Errorf("batch with expiry %s: file %s expires after %d s, want %d s", expiry, f.Filename, f.ExpiresAt-f.CreatedAt, want)
			}
		}
		if b.Usage.InputDetails.Cached != 2 || b.Usage.OutputDetails.Reasoning != 4 {
			t.Errorf("the batch's usage is %+v, want 2 cached and 4 reasoning tokens", b.Usage)
		}
	}
}
