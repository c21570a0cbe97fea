package test

import (
	"os"
	"slices"
	"strings"
	"testing"
)

// layers maps each top-level code directory to the other directories that its non-test code may
// import.
var layers = map[string][]string{
	"cmd":       {"server", "agent", "transport", "proto", "deploy/systemd"},
	"server":    {"transport", "fsm", "proto"},
	"agent":     {"transport", "proto"},
	"transport": {"proto"},
	"fsm":       {"proto"},
	"proto":     {},
	"deploy":    {"transport/codec/gradient", "transport/collective"}, // for the example trainer
	"test":      {"cmd", "server", "agent", "transport", "fsm", "proto", "deploy"},
}

// forbiddenImports lists imports that the layers would allow. Each path includes its
// subdirectories.
var forbiddenImports = []struct{ from, to, reason string }{
	{"server/scheduler", "fsm", "the scheduler works on its own snapshot, so that simulations can run it without a cluster"},
	{"server/scheduler", "proto/llmos", "server/schedulerinput translates API messages for the scheduler"},
	{"server/api", "server/controller", "handlers run on every server, but the controller runs only on the leader"},
	{"server/api", "server/consensus", "handlers reach Raft only through the Backend interface"},
	{"server/gateway", "server/api", "a gateway also runs as a separate process, without a server"},
	{"transport/collective", "proto/llmos", "training programs should not link protobuf and gRPC"},
	{"transport/chunk", "proto/llmos", "the format of stored content is independent of the API"},
}

// firstPathElement returns the first element of a slash-separated path.
func firstPathElement(path string) string {
	top, _, _ := strings.Cut(path, "/")
	return top
}

func TestRepositoryHasOnlyKnownTopLevelDirectories(t *testing.T) {
	entries, err := os.ReadDir("..")
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		_, code := layers[e.Name()]
		if e.IsDir() && !code && e.Name() != "bin" && e.Name() != "docs" && !strings.HasPrefix(e.Name(), ".") {
			t.Errorf("the repository has the unknown top-level directory %s, want only bin, docs and the directories in layers", e.Name())
		}
	}
}

func TestImportsRespectPackageLayering(t *testing.T) {
	for _, s := range repositorySources(t) {
		if s.test {
			continue
		}
		layer := firstPathElement(s.dir)
		for _, imported := range s.imports() {
			if _, ours := layers[firstPathElement(imported)]; !ours {
				continue
			}
			contains := func(dir string) bool { return isWithinDir(imported, dir) }
			if !contains(layer) && !slices.ContainsFunc(layers[layer], contains) {
				t.Errorf("%s imports %s, but %s may import only %v", s.path, imported, layer, layers[layer])
			}
			for _, rule := range forbiddenImports {
				if isWithinDir(s.dir, rule.from) && contains(rule.to) {
					t.Errorf("%s must not import %s: %s", s.path, imported, rule.reason)
				}
			}
		}
	}
}
