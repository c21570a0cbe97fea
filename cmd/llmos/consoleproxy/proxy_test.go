package consoleproxy

import (
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

// newTestProxy returns a Proxy for a cluster without servers. The proxy reads the current time from
// now.
func newTestProxy(now *time.Time) *Proxy {
	return New(Config{Servers: func() []string { return nil }, Now: func() time.Time { return *now }})
}

// sendRequest sends a browser-like request to the proxy. Each header has the form "NAME: VALUE".
func sendRequest(d *Proxy, method, target, body string, headers ...string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(method, target, strings.NewReader(body))
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		r.Header.Set(name, value)
	}
	w := httptest.NewRecorder()
	d.ServeHTTP(w, r)
	return w
}

const consoleURL = "http://llmos.localhost:7382"

// logInAndGetCookieHeader redeems a new login link and returns the Cookie header for the resulting session.
func logInAndGetCookieHeader(t *testing.T, d *Proxy) string {
	t.Helper()
	link := d.NewLoginURL(&net.TCPAddr{Port: 7382})
	code, found := strings.CutPrefix(link, consoleURL+"/#")
	if !found || len(code) < 26 {
		t.Fatalf("the login link is %s, want %s/# and a code of at least 26 characters", link, consoleURL)
	}
	w := sendRequest(d, "POST", consoleURL+"/session", `{"code":"`+code+`"}`, "Origin: "+consoleURL)
	cookies := w.Result().Cookies()
	if w.Code != http.StatusNoContent || len(cookies) != 1 || !cookies[0].HttpOnly || !cookies[0].Secure || cookies[0].SameSite != http.SameSiteStrictMode {
		t.Fatalf("POST /session returned %d %s with the cookies %v, want 204 with one HttpOnly, Secure, SameSite=Strict cookie",
			w.Code, w.Body, cookies)
	}
	if again := sendRequest(d, "POST", consoleURL+"/session", `{"code":"`+code+`"}`); again.Code != http.StatusForbidden || !strings.Contains(again.Body.String(), "was already used") {
		t.Errorf("POST /session with a used code returned %d %s, want 403 \"was already used\"", again.Code, again.Body)
	}
	return "Cookie: " + cookies[0].Name + "=" + cookies[0].Value
}

func TestProxyRequiresValidLoginCode(t *testing.T) {
	now := time.UnixMilli(0)
	d := newTestProxy(&now)
	if w := sendRequest(d, "GET", consoleURL+"/api/v1/jobs", ""); w.Code != http.StatusUnauthorized || !strings.Contains(w.Body.String(), "run llmos console") {
		t.Errorf("GET without a session returned %d %s, want 401 with a hint to run llmos console", w.Code, w.Body)
	}
	cookie := logInAndGetCookieHeader(t, d)
	// The proxy accepts the request. It returns 503 only because the cluster has no reachable
	// server.
	if w := sendRequest(d, "GET", consoleURL+"/api/v1/jobs", "", cookie); w.Code != http.StatusServiceUnavailable || w.Result().Header.Get("Retry-After") == "" {
		t.Errorf("GET with a session but no server returned %d %s, want 503 with Retry-After", w.Code, w.Body)
	}
	now = now.Add(sessionTTL)
	if w := sendRequest(d, "GET", consoleURL+"/api/v1/jobs", "", cookie); w.Code != http.StatusUnauthorized {
		t.Errorf("GET with a 12-hour-old session returned %d, want 401", w.Code)
	}
	code := d.sessions.newLoginCode()
	now = now.Add(loginCodeTTL)
	if w := sendRequest(d, "POST", consoleURL+"/session", `{"code":"`+code+`"}`); w.Code != http.StatusForbidden {
		t.Errorf("POST /session with a 10-minute-old code returned %d, want 403", w.Code)
	}
	if w := sendRequest(d, "POST", consoleURL+"/session", strings.Repeat("x", maxLoginBodyBytes+1)); w.Code != http.StatusBadRequest {
		t.Errorf("POST /session with an oversized body returned %d, want 400", w.Code)
	}
}

// TestProxyRejectsCrossOriginRequests sends the requests that a browser allows pages of other
// origins to make.
func TestProxyRejectsCrossOriginRequests(t *testing.T) {
	now := time.UnixMilli(0)
	d := newTestProxy(&now)
	cookie := logInAndGetCookieHeader(t, d)
	for _, c := range []struct {
		why, method, target string
		headers             []string
		status              int
	}{
		{"another name that leads here", "GET", "http://other.example:7382/api/v1/jobs", nil, http.StatusMisdirectedRequest},
		{"an address, whose cookies other ports share", "GET", "http://127.0.0.1:7382/", nil, http.StatusMisdirectedRequest},
		{"a form of another page", "POST", consoleURL + "/api/v1/jobs/train-1:stop", []string{"Origin: http://other.example"}, http.StatusForbidden},
		{"a page of another port", "POST", consoleURL + "/api/v1/jobs/train-1:stop", []string{"Origin: http://llmos.localhost:9000"}, http.StatusForbidden},
		{"a WebSocket of another page", "GET", consoleURL + "/api/v1/jobs/train-1/ranks/0:exec", []string{"Origin: http://other.example", "Upgrade: websocket"}, http.StatusForbidden},
		{"its own page", "POST", consoleURL + "/api/v1/jobs/train-1:stop", []string{"Origin: " + consoleURL, "Sec-Fetch-Site: same-origin"}, http.StatusServiceUnavailable},
		{"its own WebSocket", "GET", consoleURL + "/api/v1/jobs/train-1/ranks/0:exec", []string{"Origin: " + consoleURL, "Upgrade: websocket", "Connection: Upgrade"}, http.StatusServiceUnavailable},
	} {
		if w := sendRequest(d, c.method, c.target, "", append(c.headers, cookie)...); w.Code != c.status {
			t.Errorf("%s: the proxy returned %d %s, want %d", c.why, w.Code, w.Body, c.status)
		}
	}
}

func TestReadOnlyProxyRejectsWrites(t *testing.T) {
	now := time.UnixMilli(0)
	d := newTestProxy(&now)
	d.ReadOnly = true
	cookie := logInAndGetCookieHeader(t, d)
	for target, status := range map[string]int{
		"GET /api/v1/jobs":                      http.StatusServiceUnavailable, // 503 means that the proxy tried to forward it
		"POST /api/v1/jobs:plan":                http.StatusServiceUnavailable,
		"POST /api/v1/jobs":                     http.StatusForbidden,
		"DELETE /api/v1/nodes/n-1":              http.StatusForbidden,
		"GET /api/v1/jobs/train-1/ranks/0:exec": http.StatusForbidden,
	} {
		method, path, _ := strings.Cut(target, " ")
		if w := sendRequest(d, method, consoleURL+path, "", cookie); w.Code != status {
			t.Errorf("%s on the read-only proxy returned %d, want %d", target, w.Code, status)
		}
	}
}

func TestConsoleProxyRefusesToListenOnPublicOrBusyAddress(t *testing.T) {
	for _, addr := range []string{"0.0.0.0:7382", "10.0.0.1:7382", ":7382", "7382"} {
		if l, err := ListenLoopback(addr); err == nil {
			l.Close()
			t.Errorf("ListenLoopback(%s) succeeded, want an error for an address that is not loopback", addr)
		}
	}
	l, err := ListenLoopback("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if again, err := ListenLoopback(l.Addr().String()); err == nil {
		again.Close()
		t.Error("ListenLoopback() succeeded on a port that is in use, want an error")
	}
}
