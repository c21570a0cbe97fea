package web

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// TestConsolePagesArePublicButAPIRequiresAuth checks that an unauthenticated client can load the
// console's pages, but gets 401 from the API.
func TestConsolePagesArePublicButAPIRequiresAuth(t *testing.T) {
	handler := newTestHandler(&fakeClusterService{})
	for at, status := range map[string]int{"/": http.StatusOK, "/jobs/train-1": http.StatusOK, "/api/v1/jobs": http.StatusUnauthorized, "/v1/models": http.StatusUnauthorized} {
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, httptest.NewRequest(http.MethodGet, at, nil))
		html := strings.HasPrefix(w.Result().Header.Get("Content-Type"), "text/html")
		if w.Code != status || html != (status == http.StatusOK) || w.Result().Header.Get("Connection") != "close" {
			t.Errorf("unauthenticated GET %s returned status %d and headers %v, want status %d, Connection: close, and HTML only with 200", at, w.Code, w.Result().Header, status)
		}
	}
}
