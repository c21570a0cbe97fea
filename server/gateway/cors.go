package gateway

import (
	"net/url"
	"strings"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/gateway/http1"
)

// This file implements CORS as defined by the Fetch standard. A browser sends a preflight request,
// without an API key, before a cross-origin request. The page can read a response only if the
// response allows the page's origin. The gateway never allows credentials, so a page must send its
// own API key and cannot use credentials that the browser has stored.

// AnyOrigin is the value of Config.AllowedOrigins that allows all origins.
const AnyOrigin = "*"

// CORS request and response headers.
const (
	headerRequestMethod         = "Access-Control-Request-Method"
	headerRequestHeaders        = "Access-Control-Request-Headers"
	headerRequestPrivateNetwork = "Access-Control-Request-Private-Network"
	headerAllowOrigin           = "Access-Control-Allow-Origin"
)

// corsPolicy is the set of origins that may use the gateway. The zero value allows no origin.
type corsPolicy struct {
	allowAll  bool
	origins   map[string]bool // lowercase
	wildcards []string        // pairs of scheme prefix and host suffix, from https://*.example.org
}

// parseCORSPolicy parses a list of origins such as https://chat.example.org or
// https://*.example.org. The value "*" allows all origins, and "none" allows no origin.
func parseCORSPolicy(origins []string) (p corsPolicy, err error) {
	p.origins = map[string]bool{}
	for _, o := range origins {
		o = strings.ToLower(strings.TrimSuffix(strings.TrimSpace(o), "/"))
		switch u, err := url.Parse(o); {
		case o == AnyOrigin:
			p.allowAll = true
		case o == "none" && len(origins) == 1:
		case err != nil || u.Scheme == "" || u.Host == "" || u.Path != "" || u.RawQuery != "" || u.User != nil || strings.Contains(strings.TrimPrefix(u.Host, "*."), "*"):
			return p, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid CORS origin %q", o).At("gateway-origins", 0).
				Hint("use origins such as https://chat.example.org, https://*.example.org or http://localhost:3000; use * to allow all origins, or none to reject all origins")
		case strings.HasPrefix(u.Host, "*."):
			p.wildcards = append(p.wildcards, u.Scheme+"://", u.Host[1:])
		default:
			p.origins[o] = true
		}
	}
	return p, nil
}

// allowOriginValue returns the Access-Control-Allow-Origin value for origin, or "" if the origin is
// empty or not allowed.
func (p *corsPolicy) allowOriginValue(origin []byte) string {
	if len(origin) == 0 {
		return ""
	}
	if p.allowAll {
		return AnyOrigin
	}
	o := strings.ToLower(string(origin))
	allowed := p.origins[o]
	for i := 0; i < len(p.wildcards); i += 2 {
		allowed = allowed || strings.HasPrefix(o, p.wildcards[i]) && strings.HasSuffix(o, p.wildcards[i+1])
	}
	if !allowed {
		return ""
	}
	return string(origin)
}

// appendResponseHeaders appends the CORS response headers for origin. It appends nothing if the
// origin is empty or not allowed.
func (p *corsPolicy) appendResponseHeaders(b, origin []byte) []byte {
	allowed := p.allowOriginValue(origin)
	if allowed == "" {
		return b
	}
	b = http1.AppendField(b, headerAllowOrigin, allowed)
	if allowed != AnyOrigin {
		b = append(b, "Vary: Origin\r\n"...)
	}
	return append(b, "Access-Control-Expose-Headers: *\r\n"...)
}

// isPreflight reports whether r is a CORS preflight request.
func isPreflight(r *http1.Request) bool {
	if string(r.Method) != "OPTIONS" || len(r.Origin) == 0 {
		return false
	}
	return len(headerValue(r.Fields, headerRequestMethod)) > 0
}

// preflightHeaders returns the response headers for a preflight request from an allowed origin. The
// headers permit all common methods and all requested headers. The path and the API key are checked
// later, on the actual request.
func preflightHeaders(r *http1.Request) (fields []http1.Field) {
	add := func(name string, value []byte) {
		fields = append(fields, http1.Field{Name: []byte(name), Value: value})
	}
	add("Access-Control-Allow-Methods", []byte("GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS"))
	if names := headerValue(r.Fields, headerRequestHeaders); len(names) > 0 {
		add("Access-Control-Allow-Headers", names)
	}
	if len(headerValue(r.Fields, headerRequestPrivateNetwork)) > 0 {
		add("Access-Control-Allow-Private-Network", []byte("true"))
	}
	add("Access-Control-Max-Age", []byte("7200"))
	add("Vary", []byte(headerRequestMethod+", "+headerRequestHeaders))
	return fields
}

// hasCORSHeaders reports whether the service's response already has an Access-Control-Allow-Origin
// header.
func hasCORSHeaders(r *http1.Response) bool { return len(headerValue(r.Fields, headerAllowOrigin)) > 0 }

func headerValue(fields []http1.Field, name string) []byte {
	for _, f := range fields {
		if f.Kind == http1.FieldOther && strings.EqualFold(string(f.Name), name) {
			return f.Value
		}
	}
	return nil
}
