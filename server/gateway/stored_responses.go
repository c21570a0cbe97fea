package gateway

import (
	"bytes"
	"errors"
	"strings"
	"sync"

	"llmos/server/gateway/balance"
)

// maxStoredResponseProbes limits how many replicas are tried for a stored response whose location
// is unknown.
const maxStoredResponseProbes = 64

// pinnedReplica identifies a replica that may have a stored response.
type pinnedReplica struct {
	route *route
	pin   uint64
}

// serveStoredResponse forwards a request about a stored response to the replica that has the
// response. If the location is unknown, for example because the response passed through another
// gateway, the replicas are tried in turn.
func (ex *exchange) serveStoredResponse(t *routingTable, id string) error {
	if err := ex.readFullBody(t.largestBodyLimit); err != nil {
		return err
	}
	candidates := ex.storedResponseCandidates(t, id)
	for i, k := range candidates {
		ex.route, ex.pickReq, ex.tried = k.route, balance.Request{Pin: k.pin}, ex.tried[:0]
		if i == 0 {
			if err := ex.checkRateLimits(); err != nil {
				return err
			}
		}
		ex.tryNextOnNotFound = i < len(candidates)-1
		if err := ex.forwardWithRetries(); err == nil || ex.responseStarted || !ex.tryNextOnNotFound || errors.Is(err, errClientGone) {
			return err
		}
	}
	return notFoundError("", "the stored response %q was not found on any replica", id)
}

// storedResponseCandidates returns the replicas that may have the stored response id and that the
// caller may access. If the request names a service, only that service is considered.
func (ex *exchange) storedResponseCandidates(t *routingTable, id string) (out []pinnedReplica) {
	at, known := ex.g.storedResponses.lookup(id)
	for _, w := range t.routes {
		if !ex.caller.canUse(w) || ex.route != nil && w.JobId != ex.route.JobId {
			continue
		}
		if known && at.serviceID == w.JobId {
			return []pinnedReplica{{w, at.replicaPin}}
		}
		for _, e := range w.Endpoints {
			if e.Ready && !known && len(out) < maxStoredResponseProbes {
				out = append(out, pinnedReplica{w, balance.PinForReplica(e.JobId)})
			}
		}
	}
	return out
}

// Engines keep responses and stored chat completions in their own memory. The index below records
// the replica of each stored response, so that later requests can find the response.

const (
	responsesPerGeneration = 1 << 16 // entries per generation; the older generation is dropped when the newer is full
	maxResponseIDBytes     = 128     // longer IDs are not indexed
)

// responseLocation identifies the replica that has a stored response.
type responseLocation struct {
	serviceID  string // job ID of the service
	replicaPin uint64 // from balance.PinForReplica
}

// storedResponseIndex maps response IDs to locations. The zero value is ready to use. The index is
// safe for concurrent use.
type storedResponseIndex struct {
	mu                sync.Mutex
	current, previous map[string]responseLocation
}

// add records the location of a response. answer is the beginning of the response body, as JSON or
// as an event stream, and contains the response ID.
func (i *storedResponseIndex) add(answer []byte, p responseLocation) {
	id := firstJSONID(answer)
	if id == "" {
		return
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.current == nil || len(i.current) >= responsesPerGeneration {
		i.current, i.previous = map[string]responseLocation{}, i.current
	}
	i.current[id] = p
}

// lookup returns the location of the response id and reports whether the location is known.
func (i *storedResponseIndex) lookup(id string) (responseLocation, bool) {
	i.mu.Lock()
	defer i.mu.Unlock()
	p, ok := i.current[id]
	if !ok {
		p, ok = i.previous[id]
	}
	return p, ok
}

// firstJSONID returns the value of the first "id" key in text, or "". In a response, the first ID
// is the response's own ID.
func firstJSONID(text []byte) string {
	_, after, ok := bytes.Cut(text, []byte(`"id"`))
	after = bytes.TrimLeft(after, " \t\r\n")
	if !ok || len(after) == 0 || after[0] != ':' {
		return ""
	}
	after = bytes.TrimLeft(after[1:], " \t\r\n")
	if len(after) == 0 || after[0] != '"' {
		return ""
	}
	id, _, ended := bytes.Cut(after[1:], []byte(`"`))
	if !ended || len(id) > maxResponseIDBytes || bytes.IndexByte(id, '\\') >= 0 {
		return ""
	}
	return string(id)
}

// responseIDFromPath returns the response ID in a path such as /v1/responses/ID/cancel. It returns
// "" for paths without an ID, such as the token counting endpoint /v1/responses/input_tokens.
func responseIDFromPath(path string) string {
	for _, of := range []string{"/v1/responses/", "/v1/chat/completions/"} {
		if rest, ok := strings.CutPrefix(path, of); ok {
			id, _, _ := strings.Cut(rest, "/")
			if id == "input_tokens" || id == "compact" || id == "batch" || id == "render" || id == "derender" {
				return ""
			}
			return id
		}
	}
	return ""
}
