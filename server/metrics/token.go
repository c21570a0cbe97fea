package metrics

import (
	"crypto/sha256"
	"crypto/subtle"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
)

// Limits on the length of the bearer token.
const (
	minTokenBytes     = 16
	maxTokenFileBytes = 4096
)

// ReadTokenFile returns the bearer token in a file. Like Prometheus, it ignores whitespace around
// the token.
func ReadTokenFile(name string) (string, error) {
	f, err := os.Open(name)
	if err != nil {
		return "", err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxTokenFileBytes+1))
	if err != nil {
		return "", err
	}
	token := strings.TrimSpace(string(data))
	if len(token) < minTokenBytes || len(data) > maxTokenFileBytes || strings.ContainsFunc(token, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return "", fmt.Errorf("%s must contain one token of %d to %d printable ASCII characters without spaces", name, minTokenBytes, maxTokenFileBytes)
	}
	return token, nil
}

// requireToken returns a handler that rejects requests without the bearer token. An empty token
// disables authentication.
func requireToken(token string, next http.Handler) http.Handler {
	if token == "" {
		return next
	}
	want := sha256.Sum256([]byte(token)) // comparing hashes also hides the token's length
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		scheme, given, _ := strings.Cut(r.Header.Get("Authorization"), " ")
		got := sha256.Sum256([]byte(strings.TrimSpace(given)))
		if subtle.ConstantTimeCompare(got[:], want[:]) != 1 || !strings.EqualFold(scheme, "Bearer") {
			w.Header().Set("WWW-Authenticate", `Bearer realm="llmos metrics"`)
			w.Header().Set("Connection", "close")
			http.Error(w, `missing or invalid token: send the header "Authorization: Bearer TOKEN" with the token from the server's --metrics-token-file`, http.StatusUnauthorized)
			return
		}
		next.ServeHTTP(w, r)
	})
}
