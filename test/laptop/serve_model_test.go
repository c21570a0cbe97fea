package laptop

import (
	"os"
	"testing"

	"llmos/test/rig/mockhub"
)

// fakeEngine prints its arguments and its model, and then answers every request with status 200.
const fakeEngine = `#!/usr/bin/python3
import http.server, os, sys
args = sys.argv[1:]
print(os.path.basename(sys.argv[0]), *args)
model = args[1]
print(open(model if os.path.isfile(model) else model + "/model.safetensors").read(), flush=True)
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
http.server.HTTPServer(("127.0.0.1", int(args[args.index("--port") + 1])), Handler).serve_forever()
`

func TestServeStartsTheInstalledEngineOnAHubModel(t *testing.T) {
	if _, err := os.Stat("/usr/bin/python3"); err != nil {
		t.Skip("the system has no Python")
	}
	t.Setenv("LLMOS_DEVICES_SPEC", "2xH100-80GB")
	l, hub, _ := startWithHub(t, 1)
	addRepo(t, hub, mockhub.Repo{ID: "acme/Small-GGUF"}, "small-Q4_K_M.gguf", "four bits", "small-Q8_0.gguf", "eight bits")
	l.write("requirements.txt", "no-such-package\n")
	toolsDir := publicDir(t)
	path := "--env=PATH=" + toolsDir

	l.llmos("serve", path, "hf://acme/tiny").expect(3, "the nodes have no inference engine for hf://acme/tiny, which needs vllm or sglang", "--image")
	l.llmos("ps").expect(0, "!tiny")
	expectDownloads(t, hub, nil)

	writeFiles(t, toolsDir, "vllm", fakeEngine, "llama-server", fakeEngine)
	l.llmos("serve", path, "hf://acme/tiny", "--", "--max-model-len", "64").expect(0, "acme/tiny", "!uploaded", "!installing")
	l.llmos("logs", "tiny").expect(0, "vllm serve /", "--served-model-name acme/tiny", "--max-model-len 64", "first weights")
	l.llmos("devices").expect(0, "tiny")
	expectDownloads(t, hub, oneDownloadEach)

	addRepo(t, hub, mockhub.Repo{ID: "acme/nested"}, "README.md", "", "chat/model.safetensors", "nested weights")
	l.llmos("serve", path, "--gpus", "0", "hf://acme/nested/chat").expect(0)
	l.llmos("logs", "nested").expect(0, "/model/chat ", "nested weights")

	l.llmos("serve", path, "hf://acme/Small-GGUF").expect(0)
	l.llmos("logs", "small-gguf").expect(0, "llama-server --model /", "--alias acme/Small-GGUF", "four bits")
	l.llmos("serve", "--engine", "vllm", "hf://acme/Small-GGUF").expect(2, "use --engine llama.cpp")
}
