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
	"llmos/test/harness/wait"
)

// newTeamServiceRoute returns the route of an SGLang service with the model QUEUE-base. The replica
// lists the adapters, and answers all other requests with the name of the queue.
func newTeamServiceRoute(t *testing.T, queue string, adapters ...string) *pb.ServiceRoute {
	models := []openai.EngineModel{{ID: "base"}}
	for _, name := range adapters {
		models = append(models, openai.EngineModel{ID: name, Parent: "base"})
	}
	addr := startHTTPEngine(t, func(w http.ResponseWriter, req *http.Request) {
		if req.URL.Path == modelsPath {
			_ = json.NewEncoder(w).Encode(map[string]any{"data": models})
			return
		}
		_, _ = io.WriteString(w, queue)
	})
	return &pb.ServiceRoute{JobId: queue + "-1", Name: queue, Queue: queue, Models: []string{queue + "-base"}, Service: &pb.ServiceSpec{Engine: "sglang"},
		Endpoints: []*pb.Endpoint{{JobId: queue + "-1_0", Addr: addr, Ready: true}}}
}

func adapterNamesRecordedAt(ms int64, names ...string) (out []*pb.AdapterName) {
	for _, name := range names {
		out = append(out, &pb.AdapterName{Name: name, RecordedMs: ms})
	}
	return out
}

func (r *testGateway) publishRoutesWithAdapterNames(routes ...*pb.ServiceRoute) {
	r.routes.RecordsAdapters, r.routes.Routes = true, routes
	r.publishRoutes()
}

func TestEarlierHolderKeepsAdapterName(t *testing.T) {
	names := []string{"sql", "base:sql"}
	conflicts := []*pb.NameConflict{{Name: "sql", Model: true, Queue: "blue"}, {Name: "base:sql", Model: true, Queue: "blue"}}
	for name, test := range map[string]struct {
		change      func(red, blue *pb.ServiceRoute)
		blueStopped bool
		want        string // the queue that an API key for all queues reaches; empty for none
	}{
		"later model": {change: func(red, _ *pb.ServiceRoute) { red.Models, red.Conflicts = names, conflicts }, want: "blue"},
		"later adapter": {change: func(red, _ *pb.ServiceRoute) {
			red.AdapterNames, red.Conflicts = adapterNamesRecordedAt(2, names...), conflicts
		}, want: "blue"},
		"unrecorded adapter":                         {change: func(_, _ *pb.ServiceRoute) {}, want: "blue"},
		"unrecorded adapter, holder without replica": {change: func(_, blue *pb.ServiceRoute) { blue.Endpoints = nil }},
		"member of both queues":                      {change: func(red, _ *pb.ServiceRoute) { red.AdapterNames = adapterNamesRecordedAt(2, names...) }, want: "blue"},
		"moved name":                                 {change: func(red, _ *pb.ServiceRoute) { red.AdapterNames = adapterNamesRecordedAt(2, names...) }, blueStopped: true, want: "red"},
		"stopped holder": {change: func(red, _ *pb.ServiceRoute) {
			red.AdapterNames, red.Conflicts = adapterNamesRecordedAt(2, names...), conflicts
		}, blueStopped: true},
		"name beyond the limits": {blueStopped: true, change: func(red, _ *pb.ServiceRoute) {
			for i := range state.MaxAdapterNames {
				red.AdapterNames = append(red.AdapterNames, &pb.AdapterName{Name: fmt.Sprint(i)})
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := startTestGateway(t)
			keyForAll, redKey := r.addAPIKey(func(*pb.AccessKey) {}), r.addAPIKey(func(k *pb.AccessKey) { k.Queue = "red" })
			red, blue := newTeamServiceRoute(t, "red", "sql"), newTeamServiceRoute(t, "blue", "sql")
			blue.SubmittedMs, blue.AdapterNames = 1, adapterNamesRecordedAt(1, names...)
			if test.change(red, blue); test.blueStopped {
				r.publishRoutesWithAdapterNames(red)
			} else {
				r.publishRoutesWithAdapterNames(red, blue)
			}
			for _, key := range []struct{ name, header, want string }{{"red's key", redKey, "red"}, {"a key for all queues", keyForAll, test.want}} {
				for _, model := range names {
					status, _, got := r.sendRequest("POST", "/v1/completions", fmt.Sprintf(`{"model":%q}`, model), "Authorization", key.header)
					if status == http.StatusNotFound {
						got = ""
					}
					if got != key.want {
						t.Errorf("a request for model %s with API key %s reached the service of queue %q, want %q",
							model, key.name, got, key.want)
					}
				}
				var listed openai.Model
				_, _, body := r.sendRequest("GET", "/v1/models/sql", "", "Authorization", key.header)
				if err := json.Unmarshal([]byte(body), &listed); err != nil || listed.OwnedBy != key.want {
					t.Errorf("GET /v1/models/sql with API key %s returned %s, want the owner %q", key.name, body, key.want)
				}
			}
		})
	}
}

// newHangingServiceRoute returns a service whose replica never returns a model list.
func newHangingServiceRoute(t *testing.T) *pb.ServiceRoute {
	s := newTeamServiceRoute(t, "red")
	s.Endpoints[0].Addr = startHTTPEngine(t, func(_ http.ResponseWriter, req *http.Request) { <-req.Context().Done() })
	return s
}

func TestAdaptersAreReportedWithoutRequests(t *testing.T) {
	r := startTestGateway(t)
	blue, asleep := newTeamServiceRoute(t, "blue", "sql", "known"), newTeamServiceRoute(t, "green")
	blue.AdapterNames = adapterNamesRecordedAt(1, "known", "blue-base:known", "base:known")
	asleep.Endpoints, asleep.Adapters = nil, []string{"static"}
	r.publishRoutesWithAdapterNames(newHangingServiceRoute(t), blue, asleep)
	want := "blue-1 [sql blue-base:sql base:sql]; green-1 [static green-base:static]"
	wait.Receive(t, "a traffic report that adds the adapters "+want, r.reported, func(struct{}) bool {
		r.mu.Lock()
		var got []string
		for _, c := range r.reports[len(r.reports)-1].AdapterChanges {
			got = append(got, fmt.Sprint(c.JobId, " ", c.Add))
		}
		r.mu.Unlock()
		slices.Sort(got)
		return strings.Join(got, "; ") == want
	})
}

func TestAdapterRequestDoesNotWaitForAnotherTeamsEngine(t *testing.T) {
	r := startTestGateway(t)
	r.publishRoutesWithAdapterNames(newTeamServiceRoute(t, "red"), newTeamServiceRoute(t, "blue", "sql"))
	table := r.table.Load()
	red := table.services["red-1"]
	red.models.fetchMu.Lock() // a fetch that never ends
	defer red.models.fetchMu.Unlock()
	found := make(chan *route, 1)
	go func() { found <- r.searchForAdapter(table, "sql", caller{}) }()
	w := wait.Receive(t, "searchForAdapter() to return while the engine of queue red hangs", found, nil)
	if w == nil || w.Queue != "blue" {
		t.Errorf("searchForAdapter() = %v, want the service of queue blue", w)
	}
}

func TestNameOfUnloadedAdapterExpiresOnlyWhileReplicasRun(t *testing.T) {
	r := startTestGateway(t, func(c *Config) { c.ReportTraffic = nil }) // the test takes the place of the reporter
	blue, asleep := newTeamServiceRoute(t, "blue", "sql"), newTeamServiceRoute(t, "green")
	blue.AdapterNames, asleep.AdapterNames, asleep.Endpoints = adapterNamesRecordedAt(1, "sql", "base:sql", "gone"), adapterNamesRecordedAt(1, "kept"), nil
	r.publishRoutesWithAdapterNames(blue, asleep)
	r.sendRequest("GET", "/v1/models", "")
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
			t.Errorf("after %v, adapterChanges() removed %q, want %q", step.after, got, step.want)
		}
	}
}
