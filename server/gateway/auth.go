package gateway

import (
	"bytes"
	"encoding/base64"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"

	"llmos/fsm/state"
	"llmos/server/gateway/http1"
	"llmos/server/gateway/openai"
	"llmos/server/gateway/routes"
)

// caller identifies the sender of a request.
type caller struct {
	key       *accessKey      // nil if the caller needs no key
	keyHeader http1.FieldKind // header that carried the key
}

// keyID returns the ID of the caller's API key, or "" if the caller has no key. The key ID
// determines the ownership of uploaded files.
func (c caller) keyID() string {
	if c.key == nil {
		return ""
	}
	return c.key.Id
}

func (c caller) canUseQueue(queue string) bool {
	if c.key == nil || state.IsQueueWithin(queue, c.key.Queue) {
		return true
	}
	return slices.ContainsFunc(c.key.GetPersonal().GetOtherQueues(), func(above string) bool { return state.IsQueueWithin(queue, above) })
}

// canUse reports whether the caller may send requests to a service.
func (c caller) canUse(w *route) bool {
	return c.canUseQueue(w.Queue) && (c.jobID() == "" || c.jobID() == w.OwnerId)
}

// seesModelsOf reports whether a model name can select a service for the caller. The models of a
// service that a job owns are hidden from other keys, so that a run cannot take over a model's requests.
func (c caller) seesModelsOf(w *route) bool { return c.canUseQueue(w.Queue) && c.jobID() == w.OwnerId }

// jobID returns the job to whose services the caller's key is limited, or "".
func (c caller) jobID() string {
	if c.key == nil {
		return ""
	}
	return c.key.JobId
}

// user returns the user who is charged for the caller's requests, or "" if the caller has no key.
func (c caller) user() string { return c.key.GetUser() }

func (k *accessKey) isExpired() bool {
	return k.ExpiresMs != 0 && time.Now().UnixMilli() >= k.ExpiresMs
}

// GetUser returns the key's user, or "" if k is nil.
func (k *accessKey) GetUser() string {
	if k == nil {
		return ""
	}
	return k.User
}

// cachedAuth caches the last successful authentication on a connection. Clients almost always send
// the same key with every request.
type cachedAuth struct {
	routesIndex uint64 // index of the routing table that validated the key
	headerValue []byte
	caller
}

// authenticate finds and verifies the API key of the current request. The key may be a bearer token
// (OpenAI clients), a basic authentication password (browsers) or an X-API-Key header.
func (g *Gateway) authenticate(t *routingTable, c *clientConn) (caller, error) {
	if c.preauthKeyID != nil {
		return t.callerForKeyID(*c.preauthKeyID)
	}
	for _, f := range c.req.Fields {
		if f.Kind != http1.FieldAuthorization && f.Kind != http1.FieldAPIKey {
			continue
		}
		if c.authCache.routesIndex == t.index && c.authCache.key != nil && c.authCache.keyHeader == f.Kind && bytes.Equal(c.authCache.headerValue, f.Value) && !c.authCache.key.isExpired() {
			return c.authCache.caller, nil
		}
		id, secret, ok := routes.ParseAccessKey(apiKeyFromHeader(f))
		if !ok {
			continue // not an llmos key; may be a credential for the service itself
		}
		k := lookupOrWaitForRoutes(g, t, id, func(t *routingTable) *accessKey { return t.keys[id] })
		if k == nil {
			k = &accessKey{}
		}
		if !routes.SecretMatches(k.AccessKey, secret) {
			return caller{}, invalidAPIKeyError("unknown API key %s%s-...", routes.KeyPrefix, id)
		}
		if k.isExpired() {
			return caller{}, invalidAPIKeyError("the API key %q has expired", k.Name)
		}
		c.authCache = cachedAuth{routesIndex: t.index, headerValue: append(c.authCache.headerValue[:0], f.Value...), caller: caller{key: k, keyHeader: f.Kind}}
		return c.authCache.caller, nil
	}
	if c.needsNoKey() {
		return caller{}, nil
	}
	return caller{}, invalidAPIKeyError("an API key is required; to create a key, run: llmos key create")
}

// callerForKeyID returns the caller for an API key ID. An empty ID stands for a caller that needs
// no key.
func (t *routingTable) callerForKeyID(id string) (caller, error) {
	if id == "" {
		return caller{}, nil
	}
	if k := t.keys[id]; k != nil && !k.isExpired() {
		return caller{key: k}, nil
	}
	return caller{}, invalidAPIKeyError("the API key %s%s-... is no longer valid", routes.KeyPrefix, id)
}

// apiKeyFromHeader extracts the credential from an Authorization or X-API-Key header.
func apiKeyFromHeader(f http1.Field) string {
	if f.Kind == http1.FieldAPIKey {
		return string(f.Value)
	}
	scheme, value, _ := bytes.Cut(f.Value, []byte(" "))
	value = bytes.TrimSpace(value)
	switch {
	case bytes.EqualFold(scheme, []byte("Bearer")):
		return string(value)
	case bytes.EqualFold(scheme, []byte("Basic")):
		plain, _ := base64.StdEncoding.DecodeString(string(value))
		_, password, _ := strings.Cut(string(plain), ":")
		return password
	}
	return ""
}

func invalidAPIKeyError(format string, args ...any) *openai.Error {
	e := notFoundError("invalid_api_key", format, args...)
	e.Status = 401
	return e
}

// needsNoKey reports whether the current request comes from a program of a user in Config.KeylessUIDs.
func (c *clientConn) needsNoKey() bool {
	if len(c.g.cfg.KeylessUIDs) == 0 || !c.isLoopback || c.isForwarded || !c.isLocalRequest() {
		return false
	}
	if !c.isKeylessUser {
		uid, err := socketOwner(c.socket.RemoteAddr().(*net.TCPAddr), c.socket.LocalAddr().(*net.TCPAddr))
		c.isKeylessUser = err == nil && slices.Contains(c.g.cfg.KeylessUIDs, uid)
	}
	return c.isKeylessUser
}

// isLocalRequest reports whether the Host header and any Origin header name the loopback interface.
// A loopback connection is not sufficient for keyless access, because a remote site's page in a
// local browser can also send requests to localhost.
func (c *clientConn) isLocalRequest() bool {
	if !isLoopbackHost(string(c.req.Host)) {
		return false
	}
	for _, f := range c.req.Fields {
		if f.Kind == http1.FieldOrigin {
			origin, err := url.Parse(string(f.Value))
			if err != nil || !isLoopbackHost(origin.Host) {
				return false
			}
		}
	}
	return true
}

func isLoopbackHost(hostport string) bool {
	host, _, err := net.SplitHostPort(hostport)
	if err != nil {
		host = strings.Trim(hostport, "[]")
	}
	return strings.EqualFold(host, "localhost") || net.ParseIP(host).IsLoopback()
}
