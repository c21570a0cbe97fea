package e2e

import (
	"os/exec"
	"strings"
	"testing"

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

// sdkJourneyProgram trains, serves, updates, scales and rolls back a model. Its engine returns the weights.
const sdkJourneyProgram = `
import os, sys, urllib.request
from pathlib import Path
import llmos

Path("train.sh").write_text("""mkdir model; echo '{"model_type": "llama"}' >model/config.json; echo notes >notes
echo "$(cat $LLMOS_INPUTS/corpus/text) $LLMOS_PARAM_LR" >model/model.safetensors
echo "{'loss': '$LLMOS_PARAM_LR', 'epoch': '1'}"
""")
Path("vllm").write_text(f"#!{sys.executable}" + """
import http.server, os, sys
class Engine(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        body = open(sys.argv[2] + "/model.safetensors", "rb").read()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
    do_GET = do_POST
http.server.ThreadingHTTPServer(("", int(os.environ["LLMOS_PORT_HTTP"])), Engine).serve_forever()
""")
os.chmod("vllm", 0o755)
os.mkdir("corpus")
Path("corpus/text").write_text("words")
assert llmos.push("corpus", "corpus") == 1

def train(rates):
    job = llmos.run(["sh", "train.sh"], params={"lr": rates}, inputs=["corpus"], save="model=tuned:best", options=["--code=upload"])
    assert job.wait().ok, job.logs()
    return job

def serve(job):
    return llmos.serve(job, name="chat", engine="vllm", env={"PATH": os.getcwd() + ":/usr/bin:/bin"}, options=["--cpu=10m", "--model=chat"],
                       allow_fewer_replicas=True)

def ask(service):
    headers = {"Authorization": "Bearer " + sys.argv[1], "Content-Type": "application/json"}
    request = urllib.request.Request(service.base_url + "/completions", b'{"model": "chat", "prompt": "Hi"}', headers)
    print(urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request).read().decode().strip())

sweep = train([0.5, 0.25])
best, other = llmos.runs(sweep)
assert (best.parameters, best.metrics["loss"], best.best, other.best) == ({"lr": "0.25"}, 0.25, True, False), best
assert [j.job for j in llmos.jobs(state=["succeeded"], queue="default") if not j.parent] == [sweep] and not llmos.jobs(labels={"a": "b"})
chat = serve(sweep)
ask(chat)
ask(serve(train([0.125, 1])))
chat.scale(2)
chat.rollback(allow_fewer_replicas=True)
ask(chat)
print((best.job.pull("results") / "notes").read_text().strip())
llmos.pull("tuned:best", "pulled")
print(next(Path("pulled").rglob("*.safetensors")).read_text().strip())
chat.stop()
`

func TestSDKCoversFineTuningAndServing(t *testing.T) {
	python, err := exec.LookPath("python3")
	if testing.Short() || err != nil {
		t.Skip("slow test that needs Python; run make test-all")
	}
	gateway := fixture.FreeAddr(t)
	c := startClusterWith(t, rig.Config{Servers: 1, Agents: 1, Devices: "4xH100-80GB",
		ServerArgs: func(int) []string { return []string{"--gateway", gateway} }}, testTimeout)
	key := strings.TrimSpace(c.MustRun("key", "create", "--name", "client", "--quiet"))
	out, err := runPythonClient(c.Ctx, t, c, python, sdkJourneyProgram, key)
	if want := "words 0.25\nwords 0.125\nwords 0.25\nnotes\nwords 0.125\n"; err != nil || out != want {
		t.Errorf("the program returned %v and printed:\n%s\nwant:\n%s", err, out, want)
	}
}
