package serve

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// hashingEngine answers with the hash of the weights that it has loaded. It rejects weights that end with
// FAIL, and exits on weights that end with EXIT.
const hashingEngine = `
import hashlib, http.server, json, os
state = {}
def load(path, version):
    data = open(path + "/model.safetensors", "rb").read()
    if data.endswith(b"EXIT"): os._exit(3)
    if data.endswith(b"FAIL"): raise ValueError("unusable weights")
    state["now"] = {"sha": hashlib.sha256(data).hexdigest(), "version": version, "files": sorted(os.listdir(path)),
                    "task": os.environ["LLMOS_TASK_ID"], "replica": os.environ["LLMOS_JOB_ID"]}
class H(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def log_message(self, *args): pass
    def do_POST(self):
        body, status = self.rfile.read(int(self.headers.get("Content-Length", 0))), 200
        try:
            if self.path == "/reload": load(**json.loads(body))
            text = json.dumps(state["now"]).encode()
        except ValueError as e:
            status, text = 500, str(e).encode()
        self.send_response(status); self.send_header("Content-Length", str(len(text))); self.end_headers(); self.wfile.write(text)
load(os.environ["LLMOS_WEIGHTS"], int(os.environ["LLMOS_WEIGHTS_VERSION"]))
http.server.ThreadingHTTPServer(("", int(os.environ["LLMOS_PORT_HTTP"])), H).serve_forever()
`

// copyingTrainer saves each directory that appears in $1 as a checkpoint, and exits when $1/end appears.
const copyingTrainer = `cd $LLMOS_CHECKPOINT_DIR; n=1
until [ -e $1/end ]; do
  if [ -d $1/step-$n ]; then cp -r $1/step-$n tmp && mv tmp step-$n; n=$((n+1)); else sleep 0.02; fi
done`

// engineAnswer is an answer of hashingEngine.
type engineAnswer struct {
	SHA, Task, Replica string
	Version            int64
	Files              []string
	header             string // the version that the gateway names
}

// testModel produces versions of a model with one bf16 tensor.
type testModel struct {
	t      *testing.T
	data   []byte
	random *rand.Rand
	hashes sync.Map // by version
}

func newTestModel(t *testing.T) *testModel {
	m := &testModel{t: t, data: make([]byte, 1<<20), random: rand.New(rand.NewPCG(1, 2))}
	for i := range m.data {
		m.data[i] = byte(m.random.Uint32())
	}
	return m
}

// save changes 1% of the values, and writes the model to dir. The model's last bytes are ending.
func (m *testModel) save(dir string, version int64, tensor, ending string) {
	for range len(m.data) / 200 {
		m.data[2*m.random.IntN(len(m.data)/2)]++
	}
	header := fmt.Appendf(nil, `{%q:{"dtype":"BF16","shape":[%d],"data_offsets":[0,%d]}}`, tensor, len(m.data)/2, len(m.data))
	file := slices.Concat(binary.LittleEndian.AppendUint64(nil, uint64(len(header))), header, m.data[:len(m.data)-len(ending)], []byte(ending))
	m.hashes.Store(version, fmt.Sprintf("%x", sha256.Sum256(file)))
	files := map[string][]byte{"model.safetensors": file, "config.json": []byte("{}"), "optimizer.pt": []byte("state")}
	if version == 0 {
		files["tokenizer.json"] = []byte("{}")
	}
	tmp := dir + ".tmp"
	err := os.MkdirAll(tmp, 0o755)
	for name, content := range files {
		if err == nil {
			err = os.WriteFile(filepath.Join(tmp, name), content, 0o644)
		}
	}
	if err != nil || os.Rename(tmp, dir) != nil {
		m.t.Fatalf("cannot write the model to %s: %v", dir, err)
	}
}

// check returns an error unless the answer has the bytes of its version, which is at least oldest.
func (m *testModel) check(a engineAnswer, oldest int64) error {
	named, err := strconv.ParseInt(a.header, 10, 64)
	if want, _ := m.hashes.Load(a.Version); a.SHA != want || err != nil || named < oldest || a.Version < named {
		return fmt.Errorf("the answer is %+v, want at least version %d with the hash %v", a, oldest, want)
	}
	return nil
}

// postWithVersion sends a completion request that requires at least the given version. It returns the answer
// and the version that the gateway names.
func postWithVersion(ctx context.Context, url, key, body string, oldest int64) (text []byte, version string, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, url+"/v1/completions", strings.NewReader(body))
	if err != nil {
		return nil, "", err
	}
	req.Header = http.Header{"Authorization": {"Bearer " + key}, "Content-Type": {"application/json"}, "X-Llmos-Min-Weights-Version": {fmt.Sprint(oldest)}}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, "", err
	}
	defer resp.Body.Close()
	if text, err = io.ReadAll(resp.Body); err != nil || resp.StatusCode != http.StatusOK {
		return nil, "", fmt.Errorf("status %d: %s (error: %v)", resp.StatusCode, text, err)
	}
	return text, resp.Header.Get("X-Llmos-Weights-Version"), nil
}

// askEngine is like postWithVersion for hashingEngine.
func askEngine(ctx context.Context, url, key, model string, oldest int64) (a engineAnswer, err error) {
	text, version, err := postWithVersion(ctx, url, key, fmt.Sprintf(`{"model":%q,"prompt":"Hi"}`, model), oldest)
	if a.header = version; err == nil {
		err = json.Unmarshal(text, &a)
	}
	return a, err
}

// startSmallCluster starts one server with a gateway, and two agents with two GPUs each.
func startSmallCluster(t *testing.T) *servingCluster {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	addr := fixture.FreeAddr(t)
	s := &servingCluster{gateways: []string{"http://" + addr}, Cluster: fixture.Start(t, rig.Config{Servers: 1, Agents: 2, Devices: "2xH100-80GB", Timing: "fast",
		ServerArgs: func(int) []string { return []string{"--gateway", addr} }})}
	s.api = pb.NewClusterServiceClient(s.API)
	s.key = strings.TrimSpace(s.mustRunCLI("key", "create", "--name", "test"))
	return s
}

// writeFile writes a file in a new directory, and returns the file's path.
func (s *servingCluster) writeFile(name, format string, args ...any) string {
	path := filepath.Join(s.T.TempDir(), name)
	s.Must(os.WriteFile(path, fmt.Appendf(nil, format, args...), 0o644))
	return path
}

// engineFields returns the fields of a service that runs hashingEngine.
func engineFields(name string, replicas int, weights string) string {
	return fmt.Sprintf(`name: %s, workdir: /, command: [python3, -c, %q], resources: {cpu: 10m}, lost_after: 5s,
  service: {replicas: %d, health: {ready: {tcp: true, every: 200ms}}, weights: %s}`, name, hashingEngine, replicas, weights)
}

// waitForWeights waits until n ready replicas of a service have a version, and returns the replicas.
func (s *servingCluster) waitForWeights(service string, n int, version int64) (replicas []*pb.Endpoint) {
	s.T.Helper()
	ctx, cancel := context.WithCancel(s.Ctx)
	defer cancel()
	wait.NoError(s.T, func() error {
		stream, err := s.api.WatchRoutes(ctx, &pb.WatchRoutesRequest{})
		for err == nil {
			var routes *pb.ServiceRoutes
			routes, err = stream.Recv()
			for _, r := range routes.GetRoutes() {
				replicas = slices.DeleteFunc(r.Endpoints, func(e *pb.Endpoint) bool { return !e.Ready || e.Retires || e.Weights.GetNumber() != version })
				if r.Name == service && len(replicas) >= n {
					return nil
				}
			}
		}
		return fmt.Errorf("%d replicas of %s do not have version %d: %w\n%s", n, service, version, err, s.mustRunCLI("why", service))
	})
	return replicas
}

// TestWeightsFollowTrainingThroughFailures sends 20 versions to 8 replicas, while a replica, an agent and
// the leader are killed.
func TestWeightsFollowTrainingThroughFailures(t *testing.T) {
	const versions, replicas = 20, 8
	s := startCluster(t)
	gateway, _ := s.startStandaloneGateway(t)
	dir, model := t.TempDir(), newTestModel(t)
	model.save(dir+"/base", 0, "w", "")
	s.mustRunCLI("data", "push", dir+"/base", "base")
	s.mustRunCLI("run", s.writeFile("train.yaml", `{name: train, command: [sh, -c, %q, sh, %q], checkpoint: {path: out}, resources: {cpu: 10m}}`, copyingTrainer, dir))
	s.mustRunCLI("serve", s.writeFile("policy.yaml", `{%s, inputs: [base]}`, engineFields("policy", replicas, "{follow: train, initial: base, reload: /reload, update: together}")))
	s.waitForWeights("policy", replicas, 0)

	var saved, answered atomic.Int64
	var clients sync.WaitGroup
	ctx, stop := context.WithCancel(s.Ctx)
	defer func() { stop(); clients.Wait() }()
	for lag := range int64(2) { // one client requires the newest version, and one the version before
		clients.Go(func() {
			for ctx.Err() == nil {
				oldest := max(saved.Load()-lag, 0)
				a, err := askEngine(ctx, gateway, s.key, "policy", oldest)
				if answered.Add(1); err == nil {
					err = model.check(a, oldest)
				}
				if err != nil && ctx.Err() == nil {
					t.Errorf("a request for version %d failed: %v", oldest, err)
					return
				}
			}
		})
	}
	var endpoints []*pb.Endpoint
	for version := int64(1); version <= versions && !t.Failed(); version++ {
		model.save(fmt.Sprintf("%s/step-%d", dir, version), version, "w", "")
		saved.Store(version)
		switch version {
		case 5:
			task := s.readyReplica("policy").Tasks[0].Id
			s.Must(s.Agents[slices.IndexFunc(s.Agents, func(a *rig.Process) bool { return a.HasTask(task) })].KillTask(task))
		case 10, 15:
			victim := s.agentOfReplica(s.readyReplica("policy"))
			if version == 15 {
				var err error
				victim, err = s.Leader(s.Ctx)
				s.Must(err)
			}
			victim.Kill()
			s.Must(victim.Start())
		}
		endpoints = s.waitForWeights("policy", replicas, version)
		for _, e := range endpoints {
			a, err := askEngine(s.Ctx, "http://"+e.Addr, "", "policy", 0)
			if a.header = fmt.Sprint(version); err != nil || model.check(a, version) != nil || !slices.Equal(a.Files, []string{"config.json", "model.safetensors", "tokenizer.json"}) {
				t.Errorf("replica %s answered %+v (error: %v), want the model files of version %d and the initial tokenizer", e.JobId, a, err, version)
			}
		}
	}
	t.Logf("%d requests were answered", answered.Load())
	wait.NoError(t, func() error {
		name := s.WaitForJob("policy", "its record", func(*pb.JobView) bool { return true }).Job.Serving.Weights.Current.Content.Name
		if out := s.mustRunCLI("data", "ls", name); strings.Count(out, "checkpoint train-1@") != 1 {
			return fmt.Errorf("the weights have these versions, want only the last:\n%s", out)
		}
		return nil
	})
}

func TestBadWeightsStopAtFirstReplica(t *testing.T) {
	s := startSmallCluster(t)
	dir, model, version := t.TempDir(), newTestModel(t), int64(0)
	push := func(tensor, ending string) {
		version++
		model.save(fmt.Sprintf("%s/%d", dir, version), version, tensor, ending)
		s.mustRunCLI("data", "push", fmt.Sprintf("%s/%d", dir, version), "model")
	}
	checkServes := func(service string, want int64) {
		t.Helper()
		if a, err := askEngine(s.Ctx, s.gateways[0], s.key, service, want); err != nil || a.Version != want || model.check(a, want) != nil {
			t.Errorf("%s answered %+v (error: %v), want version %d", service, a, err, want)
		}
	}
	push("w", "")
	s.mustRunCLI("serve", s.writeFile("a.yaml", "{%s}", engineFields("reloads", 2, "{follow: model, reload: /reload}")))
	s.mustRunCLI("serve", s.writeFile("b.yaml", "{%s}", engineFields("restarts", 1, "model")))
	first := s.waitForWeights("reloads", 2, 1)
	s.waitForWeights("restarts", 1, 1)

	push("other", "")
	for _, service := range []string{"reloads", "restarts"} {
		s.WaitForOutput("1 of 1 tensors are missing, such as w", "why", service)
		checkServes(service, 1)
	}
	push("w", "")
	if same := s.waitForWeights("reloads", 2, 3); same[0].JobId != first[0].JobId || same[1].JobId != first[1].JobId {
		t.Errorf("the replicas changed from %v to %v, want no restart", first, same)
	}
	checkServes("restarts", 3)
	s.WaitForJob("restarts", "the end of the rollout", func(v *pb.JobView) bool { return v.Job.Serving.Weights.Current.Number == 3 })

	push("w", "FAIL")
	s.WaitForOutput("version 4 was rejected: replica reloads-1", "why", "reloads")
	checkServes("reloads", 3)
	after := s.waitForWeights("reloads", 2, 3)
	if !slices.ContainsFunc(after, func(e *pb.Endpoint) bool { return e.JobId == first[0].JobId || e.JobId == first[1].JobId }) {
		t.Errorf("the replicas changed from %v to %v, want one restart", first, after)
	}
	s.WaitForOutput("version 4 was rejected", "why", "restarts")
	checkServes("restarts", 3)
}
