package tenants

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"llmos/proto/importsource"
)

func TestRejectedImportsSendNoRequest(t *testing.T) {
	var requests atomic.Int32
	serve := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		_, _ = io.WriteString(w, "rows")
	})
	mirror, other := httptest.NewServer(serve), httptest.NewServer(serve)
	defer mirror.Close()
	defer other.Close()
	t.Setenv(importsource.MirrorsEnv, mirror.URL)
	c := startSlurmCluster(t)
	rita := c.users["rita"]
	c.submitJob(rita, c.shellJobSpec("taken", "red", "sleep 600"))
	job := "run --queue red --workdir / --input hf://acme/tiny -e HF_ENDPOINT=" + mirror.URL
	for command, want := range map[string]string{
		"data push --from " + other.URL + "/rows.txt red/rows": "127.0.0.1",
		job + " --reservation absent -- true":                  "absent",
		job + " --user root -- true":                           "root",
		job + " --gpus 64 -- true":                             "64 GPUs",
		job + " --after absent -- true":                        "to wait for",
		job + " --input red/absent -- true":                    "red/absent",
		job + " --name taken -- true":                          "already used",
		job + " --resume absent -- true":                       "absent",
		job + " --secret KEY=missing -- true":                  "missing",
	} {
		out, err := c.runCLI(rita, strings.Fields(command)...)
		if err == nil || !strings.Contains(out+err.Error(), want) || requests.Load() > 0 {
			t.Fatalf("llmos %s returned %v after %d requests, want an error with %q and no request: %s", command, err, requests.Load(), want, out)
		}
	}
	c.mustRunCLI(rita, "data", "push", "--from", mirror.URL+"/rows.txt", "red/rows")
	if requests.Load() == 0 {
		t.Error("the import from the mirror sent no request")
	}
}
