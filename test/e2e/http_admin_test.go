package e2e

import (
	"encoding/base64"
	"fmt"
	"strings"
	"testing"

	"llmos/server/web"
	"llmos/test/harness/wait"
)

func TestNoHTTPRouteReturnsSecretValue(t *testing.T) {
	c := startCluster(t, 1, 1, "none")
	w := newHTTPAPIClient(t, c, c.Servers[0].Addr)
	const value = "correct!horse!battery"
	encoded := base64.StdEncoding.EncodeToString([]byte(value))
	check := func(request, response string) {
		if strings.Contains(response, value) || strings.Contains(response, encoded) {
			t.Errorf("%s returned the secret's value: %s", request, response)
		}
	}
	check("PUT without base64", w.call(400, "PUT", "/secrets/token", `{"queue": "default", "value": "`+value+`"}`))
	check("PUT", w.call(200, "PUT", "/secrets/token", `{"queue": "default", "value": "`+encoded+`"}`))
	w.runToSuccess("name: user\nsecrets: {TOKEN: token}\ncommand: test -s $LLMOS_SECRETS/TOKEN")
	for _, e := range web.Endpoints() {
		if e.Method != "GET" || e.Path == "/v1/changes" { // that stream never ends
			continue
		}
		_, response := w.do("GET", "/api"+strings.ReplaceAll(e.Path, "{job_id}", "user"), "")
		check(e.Path, string(response))
	}
	w.call(405, "GET", "/secrets/token", "")
	w.requireText(w.call(200, "GET", "/secrets", ""), `"name":"token"`)
	w.requireText(w.call(200, "GET", "/audit?method=SetSecret", ""), "SetSecret")
	w.call(200, "DELETE", "/secrets/token?queue=default", "")
}

func TestUsageCSVOverHTTPMatchesCLI(t *testing.T) {
	c := startCluster(t, 1, 1, "1xH100-80GB")
	w := newHTTPAPIClient(t, c, c.Servers[0].Addr)
	w.runToSuccess("name: short\ncommand: 'true'\nresources: {gpus: 1}")
	wait.NoError(t, func() error { // the measured time can arrive between the two requests
		got := w.call(200, "GET", "/usage:csv?by=day,user&queue=default", "")
		want := runCLI(t, c, "queue", "usage", "--by", "day,user", "-o", "csv").stdout
		if got != want || strings.Count(got, "\n") < 2 {
			return fmt.Errorf("GET /usage:csv returned %q, want %q with at least one row", got, want)
		}
		return nil
	})
	if got := w.call(200, "GET", "/usage:csv?queue=def", ""); strings.Count(got, "\n") != 1 {
		t.Errorf("the report for an unused queue is %q, want only the header", got)
	}
	w.requireText(w.call(400, "GET", "/usage:csv?by=color", ""), `"field":"by"`)
}
