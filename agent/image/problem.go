package image

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"

	"github.com/google/go-containerregistry/pkg/v1/remote/transport"

	"llmos/agent/exec/docker"
	sources "llmos/agent/importer"
	"llmos/proto/importsource"
	"llmos/proto/registryauth"
)

// A Problem tells a user why a registry does not provide an image. It quotes no response, because a member can name any
// server that the node reaches.
type Problem struct {
	Message     string
	IsTransient bool // the registry is unavailable, so it has not denied the access
}

func (p *Problem) Error() string { return p.Message }

// problemf formats a message in which IMAGE, REGISTRY, QUEUE and LOGIN are placeholders.
func (r *Repository) problemf(format string, args ...any) *Problem {
	registry := docker.RegistryHost(r.Image)
	login := "llmos secret login " + registry + " --queue " + r.Queue + " --username USER"
	var pairs []string
	for word, text := range map[string]string{"IMAGE": r.Image, "REGISTRY": registry, "QUEUE": r.Queue, "LOGIN": login} {
		pairs = append(pairs, word, strings.ReplaceAll(text, "%", "%%"))
	}
	return &Problem{Message: fmt.Sprintf(strings.NewReplacer(pairs...).Replace(format), args...)}
}

func (r *Repository) transientf(format string, args ...any) *Problem {
	p := r.problemf(format, args...)
	p.IsTransient = true
	return p
}

// explain converts the error of a request.
func (r *Repository) explain(err error) *Problem {
	if response, isResponse := errors.AsType[*transport.Error](err); isResponse {
		return r.explainStatus(response.StatusCode)
	}
	if reason := sources.BlockedReason(err); reason != "" {
		return r.problemf("cannot import image IMAGE: %s", reason)
	}
	if _, isUntrusted := errors.AsType[*tls.CertificateVerificationError](err); isUntrusted {
		return r.problemf("the node does not trust the certificate of registry REGISTRY (add its CA to the node's system certificates)")
	}
	if lookup, _ := errors.AsType[*net.DNSError](err); lookup != nil && lookup.IsNotFound {
		return r.transientf("registry REGISTRY is unreachable, because its host name does not resolve (check the image name)")
	}
	if failure, _ := errors.AsType[*net.OpError](err); failure != nil && failure.Op == "dial" {
		return r.transientf("registry REGISTRY is unreachable: %v", failure.Err)
	}
	if _, isPlain := errors.AsType[tls.RecordHeaderError](err); isPlain || errors.Is(err, http.ErrSchemeMismatch) {
		return r.problemf("registry REGISTRY does not support HTTPS (enable TLS, or add http://REGISTRY to %s)", importsource.MirrorsEnv)
	}
	if timeout, _ := errors.AsType[net.Error](err); timeout != nil && timeout.Timeout() {
		return r.transientf("registry REGISTRY is unreachable: it does not respond")
	}
	return r.transientf("registry REGISTRY sent an incomplete or corrupt response for image IMAGE")
}

func (r *Repository) explainStatus(status int) *Problem {
	isDenied := status == http.StatusUnauthorized || status == http.StatusForbidden
	switch {
	case status == http.StatusNotFound:
		return r.problemf("image IMAGE was not found in registry REGISTRY (check the image name and tag)")
	case isDenied && r.Login == (registryauth.Login{}):
		return r.problemf("image IMAGE does not exist, or registry REGISTRY requires a login that queue QUEUE lacks " +
			"(check the image name; for a private image, run: LOGIN)")
	case isDenied:
		return r.problemf("registry REGISTRY denied the login access to image IMAGE " +
			"(check the image name; to replace the login, run: LOGIN)")
	case status == http.StatusTooManyRequests:
		return r.transientf("the node has reached the pull rate limit of registry REGISTRY (a login may raise the limit: LOGIN)")
	case status >= http.StatusInternalServerError:
		return r.transientf("registry REGISTRY is unavailable: it responds with HTTP status %d", status)
	}
	return r.problemf("registry REGISTRY rejected the request for image IMAGE with HTTP status %d", status)
}
