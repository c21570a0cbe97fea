package consoleproxy

import (
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

// newDoor returns a Proxy for a cluster without servers. The proxy reads the current time from now.
func newDoor(now *time.Time) *Proxy {
	return New(Config{Servers: func() []string { return nil }, Now: func() time.Time { return *now }})
}

// ask sends a browser-like request to the proxy. Each header has the form "NAME: VALUE".
func ask(d *Proxy, method, target, body string, headers ...string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(method, target, strings.NewReader(body))
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		r.Header.Set(name, value)
	}
	w := httptest.NewRecorder()
	d.ServeHTTP(w, r)
	return w
}

const home = "http://llmos.localhost:7382"

// enter redeems a new login link and returns the Cookie header for the resulting session.
func enter(t *testing.T, d *Proxy) string {
	t.Helper()
	link := d.NewLoginURL(&net.TCPAddr{Port: 7382})
	code, found := strings.CutPrefix(link, home+"/#")
	if !found || len(code) < 26 {
		t.Fatalf("the link is %s", link)
	}
	w := ask(d, "POST", home+"/session", `{"code":"`+code+`"}`, "Origin: "+home)
	cookies := w.Result().Cookies()
	if w.Code != http.StatusNoContent || len(cookies) != 1 || !cookies[0].HttpOnly || !cookies[0].Secure || cookies[0].SameSite != http.SameSiteStrictMode {
		t.Fatalf("%d %s %v", w.Code, w.Body, cookies)
	}
	if again := ask(d, "POST", home+"/session", `{"code":"`+code+`"}`); again.Code != http.StatusForbidden || !strings.Contains(again.Body.String(), "was already used") {
		t.Errorf("the link works twice: %d %s", again.Code, again.Body)
	}
	return "Cookie: " + cookies[0].Name + "=" + cookies[0].Value
}

func TestProxyRequiresValidLoginCode(t *testing.T) {
	now := time.UnixMilli(0)
	d := newDoor(&now)
	if w := ask(d, "GET", home+"/api/v1/jobs", ""); w.Code != http.StatusUnauthorized || !strings.Contains(w.Body.String(), "run llmos console") {
		t.Errorf("a stranger gets %d %s", w.Code, w.Body)
	}
	cookie := enter(t, d)
	// The proxy accepts the request. It returns 503 only because the cluster has no reachable
	// server.
	if w := ask(d, "GET", home+"/api/v1/jobs", "", cookie); w.Code != http.StatusServiceUnavailable || w.Result().Header.Get("Retry-After") == "" {
		t.Errorf("a guest gets %d %s", w.Code, w.Body)
	}
	now = now.Add(sessionTTL)
	if w := ask(d, "GET", home+"/api/v1/jobs", "", cookie); w.Code != http.StatusUnauthorized {
		t.Errorf("12 hours later a guest gets %d", w.Code)
	}
	code := d.sessions.newLoginCode()
	now = now.Add(loginCodeTTL)
	if w := ask(d, "POST", home+"/session", `{"code":"`+code+`"}`); w.Code != http.StatusForbidden {
		t.Errorf("a link of 10 minutes ago gives %d", w.Code)
	}
	if w := ask(d, "POST", home+"/session", strings.Repeat("x", maxLoginBodyBytes+1)); w.Code != http.StatusBadRequest {
		t.Errorf("a long code gives %d", w.Code)
	}
}

// TestProxyRejectsCrossOriginRequests sends the requests that a browser allows pages of other
// origins to make.
func TestProxyRejectsCrossOriginRequests(t *testing.T) {
	now := time.UnixMilli(0)
	d := newDoor(&now)
	cookie := enter(t, d)
	for _, c := range []struct {
		why, method, target string
		headers             []string
		status              int
	}{
		{"another name that leads here", "GET", "http://other.example:7382/api/v1/jobs", nil, http.StatusMisdirectedRequest},
		{"an address, whose cookies other ports share", "GET", "http://127.0.0.1:7382/", nil, http.StatusMisdirectedRequest},
		{"a form of another page", "POST", home + "/api/v1/jobs/train-1:stop", []string{"Origin: http://other.example"}, http.StatusForbidden},
		{"a page of another port", "POST", home + "/api/v1/jobs/train-1:stop", []string{"Origin: http://llmos.localhost:9000"}, http.StatusForbidden},
		{"a WebSocket of another page", "GET", home + "/api/v1/jobs/train-1/ranks/0:exec", []string{"Origin: http://other.example", "Upgrade: websocket"}, http.StatusForbidden},
		{"its own page", "POST", home + "/api/v1/jobs/train-1:stop", []string{"Origin: " + home, "Sec-Fetch-Site: same-origin"}, http.StatusServiceUnavailable},
		{"its own WebSocket", "GET", home + "/api/v1/jobs/train-1/ranks/0:exec", []string{"Origin: " + home, "Upgrade: websocket", "Connection: Upgrade"}, http.StatusServiceUnavailable},
	} {
		if w := ask(d, c.method, c.target, "", append(c.headers, cookie)...); w.Code != c.status {
			t.Errorf("%s: %d %s, want %d", c.why, w.Code, w.Body, c.status)
		}
	}
}

func TestReadOnlyProxyRejectsWrites(t *testing.T) {
	now := time.UnixMilli(0)
	d := newDoor(&now)
	d.ReadOnly = true
	cookie := enter(t, d)
	for target, status := range map[string]int{
		"GET /api/v1/jobs":                      http.StatusServiceUnavailable, // 503 means that the proxy tried to forward it
		"POST /api/v1/jobs:plan":                http.StatusServiceUnavailable,
		"POST /api/v1/jobs":                     http.StatusForbidden,
		"DELETE /api/v1/nodes/n-1":              http.StatusForbidden,
		"GET /api/v1/jobs/train-1/ranks/0:exec": http.StatusForbidden,
	} {
		method, path, _ := strings.Cut(target, " ")
		if w := ask(d, method, home+path, "", cookie); w.Code != status {
			t.Errorf("%s gives %d, want %d", target, w.Code, status)
		}
	}
}

func TestConsoleProxyRefusesToListenOnPublicOrBusyAddress(t *testing.T) {
	for _, addr := range []string{"0.0.0.0:7382", "10.0.0.1:7382", ":7382", "7382"} {
		if l, err := ListenLoopback(addr); err == nil {
			l.Close()
			t.Errorf("the console listens at %s, where others reach it", addr)
		}
	}
	l, err := ListenLoopback("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if again, err := ListenLoopback(l.Addr().String()); err == nil {
		again.Close()
		t.Error("a port that was asked for and is taken is another one's")
	}
}
