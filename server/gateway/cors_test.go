package gateway

import (
	"io"
	"net/http"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/server/gateway/routes"
)

func TestCORSOriginListMatchesAllowedOrigins(t *testing.T) {
	for list, want := range map[string]string{ // Each value lists which of three test origins are allowed.
		"*":                         "https://chat.example.org http://localhost:3000 https://evil-example.org",
		"none":                      "",
		"":                          "",
		"https://Chat.example.org/": "https://chat.example.org",
		"https://*.example.org,http://localhost:3000": "https://chat.example.org http://localhost:3000",
		"http://*.example.org":                        "",
	} {
		var origins []string
		if list != "" {
			origins = strings.Split(list, ",")
		}
		p, err := parseCORSPolicy(origins)
		if err != nil {
			t.Errorf("parseCORSPolicy(%q) failed: %v", list, err)
		}
		var got []string
		for _, o := range []string{"https://chat.example.org", "http://localhost:3000", "https://evil-example.org"} {
			if p.allowOriginValue([]byte(o)) != "" {
				got = append(got, o)
			}
		}
		if strings.Join(got, " ") != want {
			t.Errorf("the CORS origin list %q allows %q, want %q", list, got, want)
		}
	}
	for _, bad := range []string{"chat.example.org", "https://example.org/page", "https://*.*.org", "https://"} {
		if _, err := parseCORSPolicy([]string{bad}); err == nil || !strings.Contains(err.Error(), "invalid CORS origin") {
			t.Errorf("parseCORSPolicy(%q) = %v, want an \"invalid CORS origin\" error", bad, err)
		}
	}
}

// TestCORSPreflightNeedsNoAPIKey checks that a preflight request succeeds without an API key, and
// that every response to an allowed origin has CORS headers.
func TestCORSPreflightNeedsNoAPIKey(t *testing.T) {
	const page = "https://chat.example.org"
	response, record := routes.NewAccessKey(make([]byte, routes.KeyIDBytes+routes.KeySecretBytes))
	record.Queue = "default"
	for allowed, origins := range map[string][]string{"*": nil, page: {page}, "": {"https://other.example.org"}} {
		r := startTestGateway(t, func(c *Config) { c.KeylessUIDs, c.AllowedOrigins = nil, origins })
		r.routes.Keys = []*pb.AccessKey{record}
		r.addService("m", &pb.ServiceSpec{}, startHTTPEngine(t, func(w http.ResponseWriter, req *http.Request) {
			if req.URL.Path == "/own" { // On this path, the service sets its own CORS headers.
				w.Header().Set("Access-Control-Allow-Origin", "https://own.example.org")
			}
			_, _ = io.WriteString(w, "{}")
		}))
		for _, path := range []string{"/v1/chat/completions", "/services/m/x", "/services/nobody/x"} {
			status, head, body := r.sendRequest("OPTIONS", path, "", "Origin", page, "Access-Control-Request-Method", "POST", "Access-Control-Request-Headers", "authorization,x-stainless-os")
			if allowed == "" {
				if status != 403 || head.Get("Access-Control-Allow-Origin") != "" {
					t.Errorf("a preflight from a disallowed origin returned %d %v %s, want 403 without Access-Control-Allow-Origin",
						status, head, body)
				}
				continue
			}
			if status != 204 || head.Get("Access-Control-Allow-Origin") != allowed || head.Get("Access-Control-Allow-Headers") != "authorization,x-stainless-os" || head.Get("Access-Control-Allow-Credentials") != "" {
				t.Errorf("the preflight for %s with allowed origin %q returned %d %v %s, want 204 with the matching CORS headers",
					path, allowed, status, head, body)
			}
		}
		for _, c := range []struct {
			method, path, body, key, want string
			status                        int
		}{
			{"POST", "/v1/chat/completions", `{"model":"m"}`, response, allowed, 200},
			{"POST", "/v1/chat/completions", `{"model":"x"}`, response, allowed, 404},
			{"GET", "/v1/models", "", response, allowed, 200},
			{"GET", "/v1/models", "", "any", allowed, 401},
			{"GET", "/services/m/x", "", response, allowed, 200},
			{"GET", "/services/m/own", "", response, "https://own.example.org", 200},
		} {
			status, head, _ := r.sendRequest(c.method, c.path, c.body, "Origin", page, "Authorization", "Bearer "+c.key)
			if got := head.Values("Access-Control-Allow-Origin"); status != c.status || c.want == "" && len(got) > 0 || c.want != "" && (len(got) != 1 || got[0] != c.want) {
				t.Errorf("%s %s with allowed origin %q returned %d and Access-Control-Allow-Origin %q, want %d and %q",
					c.method, c.path, allowed, status, got, c.status, c.want)
			}
		}
	}
}

// TestServiceCORSHeadersTakePrecedenceForLocalRequests covers local requests, which need no API
// key. The service's own CORS headers are passed through, and the gateway adds its headers only if
// the service sets none.
func TestServiceCORSHeadersTakePrecedenceForLocalRequests(t *testing.T) {
	r := startTestGateway(t)
	r.addService("m", &pb.ServiceSpec{}, startHTTPEngine(t, func(w http.ResponseWriter, req *http.Request) {
		if req.URL.Path == "/own" {
			w.Header().Set("Access-Control-Allow-Origin", "http://localhost:3000")
			w.Header().Set("Access-Control-Allow-Credentials", "true")
			return
		}
		http.Error(w, "what is OPTIONS?", http.StatusNotImplemented)
	}))
	for path, want := range map[string]string{"/services/m/own": "http://localhost:3000", "/services/m/x": "*", "/v1/models": "*"} {
		status, head, body := r.sendRequest("OPTIONS", path, "", "Origin", "http://localhost:3000", "Access-Control-Request-Method", "POST")
		if status/100 != 2 || head.Get("Access-Control-Allow-Origin") != want || (want != "*") != (head.Get("Access-Control-Allow-Credentials") == "true") {
			t.Errorf("the preflight for %s returned %d %v %s, want 2xx with allowed origin %q, and credentials unless that origin is *",
				path, status, head, body, want)
		}
	}
}
