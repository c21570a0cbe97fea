package laptop

import (
	"os"
	"testing"

	"llmos/test/harness/rig/mockhub"
)

// fakeEngineScript prints its arguments and its model, and then answers every request with status
// 200.
const fakeEngineScript = `#!/usr/bin/python3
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
	l, hub, _ := startLaptopWithHub(t, 1)
	addHubRepo(t, hub, mockhub.Repo{ID: "acme/Small-GGUF"}, "small-Q4_K_M.gguf", "four bits", "small-Q8_0.gguf", "eight bits")
	l.writeProjectFiles("requirements.txt", "no-such-package\n")
	toolsDir := publicTempDir(t)
	path := "--env=PATH=" + toolsDir

	l.runCLI("serve", path, "hf://acme/tiny").checkOutput(3, "the nodes have no inference engine for hf://acme/tiny, which needs vllm or sglang", "--image")
	l.runCLI("ps").checkOutput(0, "!tiny")
	checkDownloadCounts(t, hub, nil)

	writeFiles(t, toolsDir, "vllm", fakeEngineScript, "llama-server", fakeEngineScript)
	l.runCLI("serve", path, "hf://acme/tiny", "--", "--max-model-len", "64").checkOutput(0, "acme/tiny", "!uploaded", "!installing")
	l.runCLI("logs", "tiny").checkOutput(0, "vllm serve /", "--served-model-name acme/tiny", "--max-model-len 64", "first weights")
	l.runCLI("devices").checkOutput(0, "tiny")
	checkDownloadCounts(t, hub, oneDownloadEach)

	addHubRepo(t, hub, mockhub.Repo{ID: "acme/nested"}, "README.md", "", "chat/model.safetensors", "nested weights")
	l.runCLI("serve", path, "--gpus", "0", "hf://acme/nested/chat").checkOutput(0)
	l.runCLI("logs", "nested").checkOutput(0, "/model/chat ", "nested weights")

	l.runCLI("serve", path, "hf://acme/Small-GGUF").checkOutput(0)
	l.runCLI("logs", "small-gguf").checkOutput(0, "llama-server --model /", "--alias acme/Small-GGUF", "four bits")
	l.runCLI("serve", "--engine", "vllm", "hf://acme/Small-GGUF").checkOutput(2, "use --engine llama.cpp")
}
