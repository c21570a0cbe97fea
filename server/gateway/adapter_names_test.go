package gateway

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/gateway/openai"
)

// teamService returns the route of an SGLang service with the model QUEUE-base. The replica lists the
// adapters, and answers all other requests with the name of the queue.
func teamService(t *testing.T, queue string, adapters ...string) *pb.ServiceRoute {
	models := []openai.EngineModel{{ID: "base"}}
	for _, name := range adapters {
		models = append(models, openai.EngineModel{ID: name, Parent: "base"})
	}
	addr := engineOf(t, func(w http.ResponseWriter, req *http.Request) {
		if req.URL.Path == modelsPath {
			_ = json.NewEncoder(w).Encode(map[string]any{"data": models})
			return
		}
		_, _ = io.WriteString(w, queue)
	})
	return &pb.ServiceRoute{JobId: queue + "-1", Name: queue, Queue: queue, Models: []string{queue + "-base"}, Service: &pb.ServiceSpec{Engine: "sglang"},
		Endpoints: []*pb.Endpoint{{JobId: queue + "-1_0", Addr: addr, Ready: true}}}
}

func recordedAt(ms int64, names ...string) (out []*pb.AdapterName) {
	for _, name := range names {
		out = append(out, &pb.AdapterName{Name: name, RecordedMs: ms})
	}
	return out
}

func (r *rig) publishRecorded(routes ...*pb.ServiceRoute) {
	r.routes.RecordsAdapters, r.routes.Routes = true, routes
	r.publish()
}

func TestEarlierHolderKeepsAdapterName(t *testing.T) {
	names := []string{"sql", "base:sql"}
	conflicts := []*pb.NameConflict{{Name: "sql", Model: true, Queue: "blue"}, {Name: "base:sql", Model: true, Queue: "blue"}}
	for name, test := range map[string]struct {
		change      func(red, blue *pb.ServiceRoute)
		blueStopped bool
		want        string // the queue that an API key for all queues reaches; empty for none
	}{
		"later model":        {change: func(red, _ *pb.ServiceRoute) { red.Models, red.Conflicts = names, conflicts }, want: "blue"},
		"later adapter":      {change: func(red, _ *pb.ServiceRoute) { red.AdapterNames, red.Conflicts = recordedAt(2, names...), conflicts }, want: "blue"},
		"unrecorded adapter": {change: func(_, _ *pb.ServiceRoute) {}, want: "blue"},
		"unrecorded adapter, holder without replica": {change: func(_, blue *pb.ServiceRoute) { blue.Endpoints = nil }},
		"member of both queues":                      {change: func(red, _ *pb.ServiceRoute) { red.AdapterNames = recordedAt(2, names...) }, want: "blue"},
		"moved name":                                 {change: func(red, _ *pb.ServiceRoute) { red.AdapterNames = recordedAt(2, names...) }, blueStopped: true, want: "red"},
		"stopped holder":                             {change: func(red, _ *pb.ServiceRoute) { red.AdapterNames, red.Conflicts = recordedAt(2, names...), conflicts }, blueStopped: true},
		"name beyond the limits": {blueStopped: true, change: func(red, _ *pb.ServiceRoute) {
			for i := range state.MaxAdapterNames {
				red.AdapterNames = append(red.AdapterNames, &pb.AdapterName{Name: fmt.Sprint(i)})
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newRig(t)
			keyForAll, redKey := r.addKey(func(*pb.AccessKey) {}), r.addKey(func(k *pb.AccessKey) { k.Queue = "red" })
			red, blue := teamService(t, "red", "sql"), teamService(t, "blue", "sql")
			blue.SubmittedMs, blue.AdapterNames = 1, recordedAt(1, names...)
			if test.change(red, blue); test.blueStopped {
				r.publishRecorded(red)
			} else {
				r.publishRecorded(red, blue)
			}
			for _, key := range []struct{ name, header, want string }{{"red's key", redKey, "red"}, {"a key for all queues", keyForAll, test.want}} {
				for _, model := range names {
					status, _, got := r.with("POST", "/v1/completions", fmt.Sprintf(`{"model":%q}`, model), "Authorization", key.header)
					if status == http.StatusNotFound {
						got = ""
					}
					if got != key.want {
						t.Errorf("a request for %s with %s reaches %q, want %q", model, key.name, got, key.want)
					}
				}
				var listed openai.Model
				_, _, body := r.with("GET", "/v1/models/sql", "", "Authorization", key.header)
				if err := json.Unmarshal([]byte(body), &listed); err != nil || listed.OwnedBy != key.want {
					t.Errorf("GET /v1/models/sql with %s returns %s, want the owner %q", key.name, body, key.want)
				}
			}
		})
	}
}

// hangingService returns a service whose replica never returns a model list.
func hangingService(t *testing.T) *pb.ServiceRoute {
	s := teamService(t, "red")
	s.Endpoints[0].Addr = engineOf(t, func(_ http.ResponseWriter, req *http.Request) { <-req.Context().Done() })
	return s
}

func TestAdaptersAreReportedWithoutRequests(t *testing.T) {
	r := newRig(t)
	blue, asleep := teamService(t, "blue", "sql", "known"), teamService(t, "green")
	blue.AdapterNames = recordedAt(1, "known", "blue-base:known", "base:known")
	asleep.Endpoints, asleep.Adapters = nil, []string{"static"}
	r.publishRecorded(hangingService(t), blue, asleep)
	want := "blue-1 [sql blue-base:sql base:sql]; green-1 [static green-base:static]"
	for got, timeout := []string(nil), time.After(testTime); strings.Join(got, "; ") != want; {
		select {
		case <-r.told:
		case <-timeout:
			t.Fatalf("the last report adds %q, want %q", got, want)
		}
		r.mu.Lock()
		got = nil
		for _, c := range r.reports[len(r.reports)-1].AdapterChanges {
			got = append(got, fmt.Sprint(c.JobId, " ", c.Add))
		}
		r.mu.Unlock()
		slices.Sort(got)
	}
}

func TestAdapterRequestDoesNotWaitForAnotherTeamsEngine(t *testing.T) {
	r := newRig(t)
	r.publishRecorded(teamService(t, "red"), teamService(t, "blue", "sql"))
	table := r.table.Load()
	red := table.services["red-1"]
	red.models.fetchMu.Lock() // a fetch that never ends
	defer red.models.fetchMu.Unlock()
	found := make(chan *route, 1)
	go func() { found <- r.searchForAdapter(table, "sql", caller{}) }()
	select {
	case w := <-found:
		if w == nil || w.Queue != "blue" {
			t.Errorf("searchForAdapter returns %v, want blue's service", w)
		}
	case <-time.After(testTime):
		t.Error("searchForAdapter waits for red's engine, want blue's service")
	}
}

func TestNameOfUnloadedAdapterExpiresOnlyWhileReplicasRun(t *testing.T) {
	r := newRig(t, func(c *Config) { c.ReportTraffic = nil }) // the test takes the place of the reporter
	blue, asleep := teamService(t, "blue", "sql"), teamService(t, "green")
	blue.AdapterNames, asleep.AdapterNames, asleep.Endpoints = recordedAt(1, "sql", "base:sql", "gone"), recordedAt(1, "kept"), nil
	r.publishRecorded(blue, asleep)
	r.with("GET", "/v1/models", "")
	start := time.Now()
	for _, step := range []struct {
		after time.Duration
		want  []string
	}{{0, nil}, {adapterNameRetention - time.Second, nil}, {adapterNameRetention, []string{"gone"}}} {
		var got []string
		for _, c := range r.table.Load().adapterChanges(start.Add(step.after)) {
			got = append(got, c.Remove...)
		}
		if !slices.Equal(got, step.want) {
			t.Errorf("after %v, adapterChanges removes %q, want %q", step.after, got, step.want)
		}
	}
}
