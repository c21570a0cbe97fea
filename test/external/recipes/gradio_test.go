package recipes

import (
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"llmos/test/harness/rig"
)

func TestGradioWorksBehindGateway(t *testing.T) {
	p := startProject(t, findVirtualEnv(t, "LLMOS_TEST_RECIPES", "e2e-recipes"), rig.Config{Agents: 1})
	p.showLogOnFailure("demo")
	printed := strings.Fields(p.runBlock("gradio"))
	p.Must(os.WriteFile(filepath.Join(p.dir, "demo.key"), []byte(printed[len(printed)-1]), 0o600))
	call := func(path string, body any) []byte {
		t.Helper()
		data, err := p.callService("demo", path, body)
		p.Must(err)
		return data
	}

	// The page's scripts send their requests to the root URL.
	var config struct{ Root string }
	p.Must(json.Unmarshal(call("/config", nil), &config))
	if want := "http://" + gatewayAddr + "/services/demo"; config.Root != want {
		t.Errorf("Gradio's root URL is %q, want %q", config.Root, want)
	}
	page := call("/", nil)
	script := regexp.MustCompile(`src="\.(/assets/[^"]+\.js)"`).FindSubmatch(page)
	if script == nil {
		t.Fatalf("the page is %s, want a script with a relative URL", page)
	}
	call(string(script[1]), nil)

	var queued struct {
		EventID string `json:"event_id"`
	}
	p.Must(json.Unmarshal(call("/gradio_api/call/greet", map[string]any{"data": []string{"Ada"}}), &queued))
	if events := call("/gradio_api/call/greet/"+queued.EventID, nil); !strings.Contains(string(events), "Hello, Ada!") {
		t.Errorf("the app sent the events %q, want the greeting", events)
	}
}
