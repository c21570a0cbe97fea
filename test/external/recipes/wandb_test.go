package recipes

import (
	"compress/gzip"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"testing"

	"llmos/test/harness/rig"
)

type object = map[string]any

// mockWandB implements the part of the W&B server that creates and resumes runs and receives their history.
type mockWandB struct {
	mu      sync.Mutex
	history map[string][]string // the JSON rows of each run, by run ID
}

// wandbRequest has the fields of GraphQL and file stream requests.
type wandbRequest struct {
	Query     string
	Variables struct {
		Name  string
		Files []string
	}
	Files map[string]struct {
		Offset  int
		Content []string
	}
}

func decodeWandBRequest(r *http.Request) (req wandbRequest, err error) {
	var body io.Reader = r.Body
	if r.Header.Get("Content-Encoding") == "gzip" {
		if body, err = gzip.NewReader(body); err != nil {
			return req, err
		}
	}
	err = json.NewDecoder(body).Decode(&req)
	return req, err
}

func (m *mockWandB) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method == http.MethodPut { // the upload of a file, which the mock discards
		_, _ = io.Copy(io.Discard, r.Body)
		return
	}
	req, err := decodeWandBRequest(r)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if rows, ok := req.Files["wandb-history.jsonl"]; ok {
		// A client that has not resumed the run starts at offset 0, and overwrites the earlier rows.
		id := filepath.Base(filepath.Dir(r.URL.Path))
		kept := min(rows.Offset, len(m.history[id]))
		m.history[id] = append(m.history[id][:kept], rows.Content...)
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(object{"data": m.answerQuery(req, "http://"+r.Host)})
}

func (m *mockWandB) answerQuery(req wandbRequest, uploadURL string) object {
	id := req.Variables.Name
	project := object{"id": "demo", "name": "demo", "entity": object{"id": "team", "name": "team"}}
	switch {
	case strings.Contains(req.Query, "query Viewer"):
		return object{"viewer": object{"id": "user", "entity": "team", "username": "user", "flags": "{}"}}
	case strings.Contains(req.Query, "mutation UpsertBucket"):
		return object{"upsertBucket": object{"bucket": object{"id": id, "name": id, "displayName": id, "project": project}}}
	case strings.Contains(req.Query, "mutation CreateRunFiles"):
		var files []object
		for _, name := range req.Variables.Files {
			files = append(files, object{"name": name, "uploadUrl": uploadURL})
		}
		return object{"createRunFiles": object{"files": files}}
	case strings.Contains(req.Query, "query RunResumeStatus"):
		if rows := m.history[id]; len(rows) > 0 {
			project["bucket"] = object{
				"id": id, "name": id, "config": "{}", "wandbConfig": `{"t": {}}`, "summaryMetrics": "{}",
				"historyLineCount": len(rows), "historyTail": fmt.Sprintf("[%q]", rows[len(rows)-1]),
				"logLineCount": 0, "eventsLineCount": 0, "eventsTail": "[]",
			}
		}
		return object{"model": project}
	}
	return object{}
}

// steps returns the values of the metric "step" in each run.
func (m *mockWandB) steps() (map[string][]int, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	steps := map[string][]int{}
	for id, rows := range m.history {
		for _, text := range rows {
			var row struct{ Step int }
			if err := json.Unmarshal([]byte(text), &row); err != nil {
				return nil, err
			}
			steps[id] = append(steps[id], row.Step)
		}
	}
	return steps, nil
}

func TestWandBRunContinuesAcrossAttempts(t *testing.T) {
	p := startProject(t, findVirtualEnv(t, "LLMOS_TEST_RECIPES", "e2e-recipes"), rig.Config{Agents: 2})
	mock := &mockWandB{history: map[string][]string{}}
	server := httptest.NewServer(mock)
	defer server.Close()
	t.Setenv("WANDB_API_KEY", strings.Repeat("0", 40))

	// The job sends requests only to the mock, and does not inspect its host.
	path := filepath.Join(p.dir, "wandb.yaml")
	file, err := os.ReadFile(path)
	p.Must(err)
	before, after, found := strings.Cut(string(file), "\nenv:\n")
	if !found {
		t.Fatalf("wandb.yaml is %q, want an env section", file)
	}
	const format = "%s\nenv:\n  WANDB_BASE_URL: %s\n  WANDB_X_DISABLE_STATS: 'true'\n  WANDB_X_DISABLE_META: 'true'\n%s"
	p.Must(os.WriteFile(path, fmt.Appendf(nil, format, before, server.URL, after), 0o644))
	p.showLogOnFailure("train")
	p.runBlock("wandb")

	got, err := mock.steps()
	p.Must(err)
	want := map[string][]int{"train-1": {1, 2, 3, 4, 5, 6, 7, 6, 7, 8, 9, 10}}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("W&B received the steps %v, want %v", got, want)
	}
}
