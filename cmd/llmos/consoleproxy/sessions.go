package consoleproxy

import (
	"crypto/rand"
	"crypto/sha256"
	"net/http"
	"sync"
	"time"
)

const (
	loginCodeTTL  = 10 * time.Minute
	sessionTTL    = 12 * time.Hour
	maxLoginCodes = 16 // unredeemed codes; the oldest is evicted
	maxSessions   = 64
)

// hashedSecret is a login code or session secret with an expiry. Only the hash is stored, so that
// the timing of a comparison reveals nothing about the secret.
type hashedSecret struct {
	hash    [sha256.Size]byte
	expires time.Time
}

// sessionStore holds the unredeemed login codes and the active browser sessions.
type sessionStore struct {
	now func() time.Time

	mu       sync.Mutex
	codes    []hashedSecret // oldest first
	sessions []hashedSecret // oldest first
}

// appendNewSecret generates a secret and appends the hash to the list. It drops expired entries and
// keeps only the newest limit entries.
func (s *sessionStore) appendNewSecret(to []hashedSecret, ttl time.Duration, limit int) ([]hashedSecret, string) {
	secret, now := rand.Text(), s.now()
	kept := to[:0]
	for _, p := range to {
		if now.Before(p.expires) {
			kept = append(kept, p)
		}
	}
	kept = append(kept, hashedSecret{hash: sha256.Sum256([]byte(secret)), expires: now.Add(ttl)})
	return kept[max(0, len(kept)-limit):], secret
}

// indexOfSecret returns the index of secret, or -1 if the secret is unknown or expired.
func (s *sessionStore) indexOfSecret(in []hashedSecret, secret string) int {
	sum := sha256.Sum256([]byte(secret))
	for i, p := range in {
		if p.hash == sum && s.now().Before(p.expires) {
			return i
		}
	}
	return -1
}

// newLoginCode returns a new single-use login code.
func (s *sessionStore) newLoginCode() (code string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.codes, code = s.appendNewSecret(s.codes, loginCodeTTL, maxLoginCodes)
	return code
}

// redeemLoginCode consumes a login code and returns the secret of a new session.
func (s *sessionStore) redeemLoginCode(code string) (secret string, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i := s.indexOfSecret(s.codes, code)
	if i < 0 {
		return "", false
	}
	s.codes = append(s.codes[:i], s.codes[i+1:]...)
	s.sessions, secret = s.appendNewSecret(s.sessions, sessionTTL, maxSessions)
	return secret, true
}

// hasValidSession reports whether r has the cookie of an unexpired session.
func (s *sessionStore) hasValidSession(r *http.Request) bool {
	cookie, err := r.Cookie(cookieName)
	if err != nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.indexOfSecret(s.sessions, cookie.Value) >= 0
}
