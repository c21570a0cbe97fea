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
	Queue                 string
	HasAuth               bool // registry credentials were sent with the request
}

// pullErrorPatterns maps lowercase substrings of runtime errors to messages. The first match wins.
// Each substring contains a space or a colon, to avoid matching part of an image name. IMAGE,
// REGISTRY, NODE, QUEUE, LOGIN and MACHINE are placeholders.
var pullErrorPatterns = []struct {
	substring string
	message   string
}{
	{"no space left on device", "node NODE does not have enough disk space for image IMAGE " +
		"(free space on the node; llmos removes only unused images that it pulled itself)"},
	{"disk quota exceeded", "image IMAGE exceeds the disk quota on node NODE"},
	{"invalid reference format", msgInvalidName},
	{"name must be lowercase", msgInvalidName},
	{"repository does not exist or may require", msgMissingOrPrivate},
	{"manifest unknown", msgImageNotFound},
	{"name unknown", msgImageNotFound},
	{"no such host", "cannot pull image IMAGE, because the host name of registry REGISTRY does not resolve " +
		"(check the image name and the DNS configuration of node NODE)"},
	{"no matching manifest", msgNoPlatformMatch},
	{"no image found in", msgNoPlatformMatch},
	{"no basic auth credentials", msgAuthRequired},
	{"authentication required", msgAuthRequired},
	{": unauthorized", msgAuthRequired},
	{"invalid username", msgAuthRequired},
	{"denied:", msgDenied},
	{"toomanyrequests:", msgRateLimited},
	{"too many requests", msgRateLimited},
	{"server gave http response to https", "registry REGISTRY supports only plain HTTP, which the container runtime on node NODE rejects " +
		"(add the registry to the runtime's insecure registries, or enable TLS on the registry)"},
	{"x509:", "the container runtime on node NODE does not trust the certificate of registry REGISTRY " +
		"(copy the CA certificate to /etc/docker/certs.d/REGISTRY/ca.crt on the node)"},
	{"verification failed for digest", msgCorruptImage},
	{"does not match expected", msgCorruptImage},
	{"digest did not match", msgCorruptImage},
	{"unexpected eof", "registry REGISTRY closed the connection after sending only part of image IMAGE " +
		"(check the registry and the network between the registry and node NODE)"},
}

// Messages shared by several patterns.
const (
	msgInvalidName     = "invalid image name IMAGE (use a lowercase name such as docker.io/library/python:3.12)"
	msgImageNotFound   = "image IMAGE was not found in registry REGISTRY (check the image name and tag)"
	msgNoPlatformMatch = "image IMAGE is not built for MACHINE, the architecture of node NODE (build the image for that architecture too)"
	msgAuthRequired    = "registry REGISTRY requires authentication for image IMAGE, but queue QUEUE has no login (run: LOGIN)"
	msgAuthRejected    = "registry REGISTRY rejected the login, which may have expired (run: LOGIN)"
	msgCorruptImage    = "registry REGISTRY sent a corrupt copy of image IMAGE (push the image again, or check the network between the registry and node NODE)"
	msgRateLimited     = "node NODE has reached the pull rate limit of registry REGISTRY (a login may raise the limit: LOGIN)"
)

// Messages that do not fit on a line of pullErrorPatterns.
const (
	msgMissingOrPrivate = "image IMAGE does not exist in registry REGISTRY, or queue QUEUE has no access to it " +
		"(check the image name; for a private image, run: LOGIN)"
	msgDenied = "registry REGISTRY denied queue QUEUE access to image IMAGE " +
		"(ask the image's owner for access, or store a login that has access: LOGIN)"
)

// ExplainPullError returns a user-facing message for a failed pull. If the error is not recognized,
// ok is false.
func (c ErrorContext) ExplainPullError(err error) (message string, ok bool) {
	if err == nil {
		return "", false
	}
	text := ": " + strings.ToLower(err.Error()) // lets ": unauthorized" match an error that consists of that word
	for _, row := range pullErrorPatterns {
		if strings.Contains(text, row.substring) {
			output := row.message
			if output == msgAuthRequired && c.HasAuth {
				output = msgAuthRejected
			}
			login := "llmos secret login " + c.Registry + " --queue " + c.Queue + " --username USER"
			fill := strings.NewReplacer("IMAGE", c.Image, "REGISTRY", c.Registry, "NODE", c.Node, "QUEUE", c.Queue, "LOGIN", login,
				"MACHINE", "linux/"+runtime.GOARCH)
			return fill.Replace(output), true
		}
	}
	return "", false
}

// mountErrorPatterns maps substrings of a runtime's mount errors to reasons.
var mountErrorPatterns = []struct{ substring, reason string }{
	{"source path does not exist", "the path does not exist"},
	{"no such file or directory", "the path does not exist"},
	{"duplicate mount", "another mount already uses the target path"},
	{"not a directory", "one path is a file and the other is a directory"},
	{"inside /proc", "the target path is reserved by the kernel"},
	{"not of type proc", "the target path is reserved by the kernel"},
	{"read-only file system", "the mount point cannot be created on a read-only file system"},
	{"permission denied", "the container runtime has no permission to read the path"},
	{"operation not permitted", "the container runtime has no permission to mount the path"},
	{"destination can't be '/'", "the target cannot be the root directory of the image"},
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
			return "directory " + source + " on node " + c.Node + " cannot be mounted at " + target + " in image " + c.Image + ": " + row.reason, true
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
