package container

import (
	"errors"
	"runtime"
	"strings"

	"llmos/agent/exec/starterror"
)

// This file rewrites errors from container runtimes and registries for users. The original errors
// mention internals such as functions, layers and files. The rewritten messages name the image,
// registry or directory from the job file and suggest a fix. Unrecognized errors are left
// unchanged. Package starterror decides whose fault an error is.

// ErrorContext holds the details of a failed request that appear in error messages.
type ErrorContext struct {
	Image, Registry, Node string
	HasAuth               bool // registry credentials were sent with the request
}

// PullErrorKind distinguishes the pull errors that callers handle differently.
type PullErrorKind int

// Kinds of pull errors.
const (
	PullErrorOther    PullErrorKind = iota
	PullErrorNotFound               // the image or the registry does not exist
)

// pullErrorPatterns maps lowercase substrings of runtime errors to messages. The first match wins.
// Each substring contains a space or a colon, to avoid matching part of an image name. IMAGE,
// REGISTRY, NODE and MACHINE are placeholders.
var pullErrorPatterns = []struct {
	substring string
	kind      PullErrorKind
	message   string
}{
	{"no space left on device", PullErrorOther, "node NODE has no room left for image IMAGE (llmos removes only images that it has fetched and that nobody uses: make room there)"},
	{"disk quota exceeded", PullErrorOther, "the disk quota of node NODE has no room left for image IMAGE"},
	{"invalid reference format", PullErrorOther, msgInvalidName},
	{"name must be lowercase", PullErrorOther, msgInvalidName},
	{"repository does not exist or may require", PullErrorNotFound, "registry REGISTRY has no image IMAGE that node NODE may fetch (look at its name; if it is private, run `docker login REGISTRY` there)"},
	{"manifest unknown", PullErrorNotFound, msgImageNotFound},
	{"name unknown", PullErrorNotFound, msgImageNotFound},
	{"no such host", PullErrorNotFound, "there is no registry REGISTRY, so image IMAGE cannot be fetched (look at its name, or at the name servers of node NODE)"},
	{"no matching manifest", PullErrorOther, msgNoPlatformMatch},
	{"no image found in", PullErrorOther, msgNoPlatformMatch},
	{"no basic auth credentials", PullErrorOther, msgAuthRequired},
	{"authentication required", PullErrorOther, msgAuthRequired},
	{": unauthorized", PullErrorOther, msgAuthRequired},
	{"invalid username", PullErrorOther, msgAuthRequired},
	{"denied:", PullErrorOther, "registry REGISTRY does not let node NODE fetch image IMAGE (ask its owner, or run `docker login REGISTRY` there as somebody who may)"},
	{"toomanyrequests:", PullErrorOther, msgRateLimited},
	{"too many requests", PullErrorOther, msgRateLimited},
	{"server gave http response to https", PullErrorOther, "registry REGISTRY speaks HTTP alone, which the container engine of node NODE does not trust (name it in the engine's insecure registries, or give it a certificate)"},
	{"x509:", PullErrorOther, "the container engine of node NODE does not trust the certificate of registry REGISTRY (put the authority's into /etc/docker/certs.d/REGISTRY/ca.crt there)"},
	{"verification failed for digest", PullErrorOther, msgCorruptImage},
	{"does not match expected", PullErrorOther, msgCorruptImage},
	{"digest did not match", PullErrorOther, msgCorruptImage},
	{"unexpected eof", PullErrorOther, "registry REGISTRY sends only a part of image IMAGE and hangs up (look at it, or at what lies between it and node NODE)"},
}

// Messages shared by several patterns.
const (
	msgInvalidName     = "IMAGE is not the name of an image (write such as docker.io/library/python:3.12, all in lower case)"
	msgImageNotFound   = "registry REGISTRY has no image IMAGE (look at its name and its tag)"
	msgNoPlatformMatch = "image IMAGE is not made for MACHINE, which node NODE has (build it for that too)"
	msgAuthRequired    = "registry REGISTRY wants a login for image IMAGE, and node NODE has none (run `docker login REGISTRY` there, as the agent's user)"
	msgAuthRejected    = "registry REGISTRY does not take the login that node NODE has for it; it may have expired (run `docker login REGISTRY` there again, as the agent's user)"
	msgCorruptImage    = "registry REGISTRY sends image IMAGE damaged (push it again, or look at what lies between it and node NODE)"
	msgRateLimited     = "registry REGISTRY gives node NODE no more images for now (a login there may have a higher limit)"
)

// ExplainPullError returns a user-facing message for a failed pull. If the error is not recognized,
// ok is false.
func (c ErrorContext) ExplainPullError(err error) (message string, kind PullErrorKind, ok bool) {
	if err == nil {
		return "", PullErrorOther, false
	}
	text := ": " + strings.ToLower(err.Error()) // lets ": unauthorized" match an error that consists of that word
	for _, row := range pullErrorPatterns {
		if strings.Contains(text, row.substring) {
			output := row.message
			if output == msgAuthRequired && c.HasAuth {
				output = msgAuthRejected
			}
			fill := strings.NewReplacer("IMAGE", c.Image, "REGISTRY", c.Registry, "NODE", c.Node, "MACHINE", "linux/"+runtime.GOARCH)
			return fill.Replace(output), row.kind, true
		}
	}
	return "", PullErrorOther, false
}

// mountErrorPatterns maps substrings of a runtime's mount errors to reasons.
var mountErrorPatterns = []struct{ substring, reason string }{
	{"source path does not exist", "it is not there"},
	{"no such file or directory", "it is not there"},
	{"duplicate mount", "something else lies there already"},
	{"not a directory", "one of them is a file, and the other a folder"},
	{"inside /proc", "the kernel keeps that place"},
	{"not of type proc", "the kernel keeps that place"},
	{"read-only file system", "nothing can be made there"},
	{"permission denied", "the engine may not read it"},
	{"operation not permitted", "the engine may not mount it"},
	{"destination can't be '/'", "that is all of the image"},
}

// ExplainMountError returns a user-facing message if err is a recognized failure to mount source at
// target. Otherwise ok is false.
func (c ErrorContext) ExplainMountError(err error, source, target string) (message string, ok bool) {
	if err == nil {
		return "", false
	}
	text := err.Error()
	low := strings.ToLower(text)
	if !strings.Contains(low, "mount") && !strings.Contains(low, "statfs") || !mentionsPath(text, source) && !mentionsPath(text, target) {
		return "", false
	}
	for _, row := range mountErrorPatterns {
		if strings.Contains(low, row.substring) {
			return "folder " + source + " of node " + c.Node + " cannot be mounted at " + target + " in image " + c.Image + ": " + row.reason, true
		}
	}
	return "", false
}

// mentionsPath reports whether text contains path followed by a delimiter or the end of text.
func mentionsPath(text, path string) bool {
	for at := 0; ; {
		i := strings.Index(text[at:], path)
		if i < 0 {
			return false
		}
		at += i + len(path)
		if at == len(text) || strings.IndexByte("\"': ,", text[at]) >= 0 {
			return true
		}
	}
}

// rewordError returns an error with the given message and the same classification as the original
// error.
func rewordError(message string, of error) error {
	v := starterror.Classify(of)
	return starterror.Wrap(v.Source, v.Transient, errors.New(message))
}
