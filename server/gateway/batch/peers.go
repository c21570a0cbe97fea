package batch

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"sync"
	"time"

	"llmos/server/gateway/openai"
)

const (
	localOnlyHeader            = "X-Llmos-Alone"  // marks a request between gateways; the receiver uses only its own directory
	peerListTTL                = 10 * time.Second // how long the peer list is cached
	minPeerListRefreshInterval = time.Second      // maximum age of the list after a miss, in case a peer is new
	peerDialTimeout            = 3 * time.Second
	peerResponseTimeout        = time.Minute
	peerListTimeout            = 10 * time.Second
	maxPeerListBytes           = 64 << 20
	retryAfterPeerUnreachable  = 10 * time.Second
)

func isLocalOnly(r *http.Request) bool { return r.Header.Get(localOnlyHeader) != "" }

// peerURLs returns the URLs of the other gateways, and refreshes the list if it is older than age.
// The result is nil for a request from another gateway.
func (s *Server) peerURLs(r *http.Request, age time.Duration) (out []string) {
	if s.cfg.ListGateways == nil || isLocalOnly(r) {
		return nil
	}
	s.peersMu.Lock()
	defer s.peersMu.Unlock()
	if now := time.Now(); now.Sub(s.peersFetchedAt) > age {
		s.peersFetchedAt = now // if the refresh fails, keep using the old list
		ctx, cancel := context.WithTimeout(r.Context(), peerDialTimeout)
		defer cancel()
		if peerURLs, err := s.cfg.ListGateways(ctx); err == nil {
			s.peers = peerURLs
		}
	}
	for _, peerURL := range s.peers {
		if peerURL != s.cfg.SelfURL() {
			out = append(out, peerURL)
		}
	}
	return out
}

// sendToPeer sends a request to another gateway with the client's credentials from r.
func (s *Server) sendToPeer(r *http.Request, peerURL, method, target string, body io.Reader) (*http.Response, error) {
	req, err := http.NewRequestWithContext(r.Context(), method, strings.TrimSuffix(peerURL, "/")+target, body)
	if err != nil {
		return nil, err
	}
	for _, name := range []string{"Authorization", "X-Api-Key", "Api-Key", "Content-Type", "X-Request-Id"} {
		if v := r.Header.Values(name); len(v) > 0 {
			req.Header[name] = v
		}
	}
	req.Header.Set(localOnlyHeader, "yes")
	return s.client.Do(req)
}

// forwardToPeers forwards r, with the given body, to each peer in turn until a peer has the object
// id. It relays that peer's response.
func (s *Server) forwardToPeers(w http.ResponseWriter, r *http.Request, id string, body []byte) error {
	unreachable, asked := false, map[string]bool{}
	for _, age := range []time.Duration{peerListTTL, minPeerListRefreshInterval} {
		for _, peerURL := range s.peerURLs(r, age) {
			if asked[peerURL] {
				continue
			}
			asked[peerURL] = true
			resp, err := s.sendToPeer(r, peerURL, r.Method, r.URL.RequestURI(), bytes.NewReader(body))
			if err != nil {
				unreachable = true
				continue
			}
			if resp.StatusCode != http.StatusNotFound {
				return relayResponse(w, resp)
			}
			_ = resp.Body.Close()
		}
	}
	if unreachable {
		return &openai.Error{Status: 503, Type: openai.TypeServerError, Code: "file_away", RetryAfter: retryAfterPeerUnreachable, Message: "the server that may store " + id + " is unreachable; try again when that server is back online"}
	}
	return notFoundError(id)
}

// relayResponse copies a peer's response to the client.
func relayResponse(w http.ResponseWriter, resp *http.Response) error {
	defer resp.Body.Close()
	for _, name := range []string{"Content-Type", "Content-Length", "Content-Disposition", "Retry-After", "X-Should-Retry"} {
		if v := resp.Header.Get(name); v != "" {
			w.Header().Set(name, v)
		}
	}
	w.WriteHeader(resp.StatusCode)
	_, err := io.Copy(w, resp.Body)
	return err
}

// listFromPeers sends a list request to all peers and returns the combined items. more is true if
// any peer has further pages. Unreachable peers are skipped.
func (s *Server) listFromPeers(r *http.Request) (all []openai.ListItem, more bool) {
	peerURLs := s.peerURLs(r, peerListTTL)
	ctx, cancel := context.WithTimeout(r.Context(), peerListTimeout)
	defer cancel()
	r = r.WithContext(ctx)
	lists := make([]openai.ListPage, len(peerURLs))
	var wg sync.WaitGroup
	for i, peerURL := range peerURLs {
		wg.Go(func() {
			resp, err := s.sendToPeer(r, peerURL, http.MethodGet, r.URL.RequestURI(), nil)
			if err != nil {
				s.cfg.Log.Warn("failed to list the files and batches of another gateway", "gateway", peerURL, "err", err)
				return
			}
			defer resp.Body.Close()
			var l openai.ListPage
			if resp.StatusCode == http.StatusOK && json.NewDecoder(io.LimitReader(resp.Body, maxPeerListBytes)).Decode(&l) == nil {
				lists[i] = l
			}
		})
	}
	wg.Wait()
	for _, l := range lists {
		all, more = append(all, l.Data...), more || l.HasMore
	}
	return all, more
}

// detachableReader wraps a client's request body that is being forwarded. The HTTP transport may
// keep reading after the response has arrived, so the handler calls detach before returning.
type detachableReader struct {
	mu       sync.Mutex
	src      io.Reader
	detached bool
}

func (r *detachableReader) Read(to []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.detached {
		return 0, io.ErrClosedPipe
	}
	return r.src.Read(to)
}

func (r *detachableReader) detach() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.detached = true
}

// uploadToPeer streams an upload to the first reachable peer that stores files.
func (s *Server) uploadToPeer(w http.ResponseWriter, r *http.Request) error {
	for _, peerURL := range s.peerURLs(r, peerListTTL) {
		resp, err := s.sendToPeer(r, peerURL, http.MethodGet, "/v1/files?limit=1", nil)
		if err != nil {
			continue
		}
		_ = resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			continue
		}
		body := &detachableReader{src: r.Body}
		defer body.detach()
		if resp, err = s.sendToPeer(r, peerURL, r.Method, r.URL.RequestURI(), body); err != nil {
			return &openai.Error{Status: 502, Type: openai.TypeServerError, Message: "the connection to the server that stores files was lost; upload the file again"}
		}
		return relayResponse(w, resp)
	}
	return &openai.Error{Status: 503, Type: openai.TypeServerError, Code: "no_folder", RetryAfter: retryAfterPeerUnreachable, Message: "no server that stores files is reachable; try again later"}
}
