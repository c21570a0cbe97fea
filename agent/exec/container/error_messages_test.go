package container

import (
	"errors"
	"runtime"
	"strings"
	"testing"

	"llmos/agent/exec/starterror"
)

// The error texts in these tests come from Docker 20.10, Podman 4.3, their registries and runc 1.1.
func TestImagePullErrorsAreExplained(t *testing.T) {
	const login = "llmos secret login r.example --queue q --username USER)"
	const noLogin = "registry r.example requires authentication for image r.example/trian:1, but queue q has no login (run: " + login
	for _, c := range []struct{ name, answer, want string }{
		{"absent, of Docker", "manifest for r.example/trian:1 not found: manifest unknown: manifest unknown", "image r.example/trian:1 was not found in registry r.example (check the image name and tag)"},
		{"absent, of Podman", "initializing source docker://r.example/trian:1: reading manifest 1 in r.example/trian: manifest unknown: manifest unknown",
			"image r.example/trian:1 was not found in registry r.example (check the image name and tag)"},
		{"absent or private", "pull access denied for trian, repository does not exist or may require 'docker login': denied: requested access to the resource is denied",
			"image r.example/trian:1 does not exist in registry r.example, or queue q has no access to it " +
				"(check the image name; for a private image, run: " + login},
		{"no login, of Docker", `Head "http://r.example/v2/trian/manifests/1": no basic auth credentials`,
			noLogin},
		{"no login, of Podman", "initializing source docker://r.example/trian:1: reading manifest 1 in r.example/trian: unauthorized: authentication required",
			noLogin},
		{"an old login", "unauthorized: authentication required",
			"registry r.example rejected the login, which may have expired (run: " + login},
		{"half a layer", `writing blob: storing blob to file "/var/tmp/storage4199696455/1": happened during read: unexpected EOF`,
			"registry r.example closed the connection after sending only part of image r.example/trian:1 (check the registry and the network between the registry and node n1)"},
		{"other bytes, of Docker", "filesystem layer verification failed for digest sha256:b34049ed437d0122a22de0e209ae51877e7b053e9b5039bde9173a6f0f851381",
			"registry r.example sent a corrupt copy of image r.example/trian:1 (push the image again, or check the network between the registry and node n1)"},
		{"other bytes, of Podman", `writing blob: storing blob to file "/var/tmp/storage1554830994/1": happened during read: Digest did not match, expected sha256:b3, got sha256:ef`,
			"registry r.example sent a corrupt copy of image r.example/trian:1 (push the image again, or check the network between the registry and node n1)"},
		{"another description, of Docker", "error pulling image configuration: image config verification failed for digest sha256:570d",
			"registry r.example sent a corrupt copy of image r.example/trian:1 (push the image again, or check the network between the registry and node n1)"},
		{"another description, of Podman", "parsing image configuration: Download config.json digest sha256:50 does not match expected sha256:d9",
			"registry r.example sent a corrupt copy of image r.example/trian:1 (push the image again, or check the network between the registry and node n1)"},
		{"a word alone", "unauthorized", noLogin},
		{"no name, of Docker", "invalid reference format: repository name must be lowercase",
			"invalid image name r.example/trian:1 (use a lowercase name such as docker.io/library/python:3.12)"},
		{"no name, of Podman", "normalizing image: normalizing name for compat API: repository name must be lowercase",
			"invalid image name r.example/trian:1 (use a lowercase name such as docker.io/library/python:3.12)"},
		{"a full disk", "failed to register layer: Error processing tar file(exit status 1): write /bulk: no space left on device",
			"node n1 does not have enough disk space for image r.example/trian:1 (free space on the node; llmos removes only unused images that it pulled itself)"},
		{"no registry", `Get "https://r.example/v2/": dial tcp: lookup r.example on 127.0.0.53:53: no such host`,
			"cannot pull image r.example/trian:1, because the host name of registry r.example does not resolve (check the image name and the DNS configuration of node n1)"},
		{"HTTP alone", `pinging container registry r.example: Get "https://r.example/v2/": http: server gave HTTP response to HTTPS client`,
			"registry r.example supports only plain HTTP, which the container runtime on node n1 rejects (add the registry to the runtime's insecure registries, or enable TLS on the registry)"},
		{"its own authority", `Get "https://r.example/v2/": x509: certificate signed by unknown authority`,
			"the container runtime on node n1 does not trust the certificate of registry r.example (copy the CA certificate to /etc/docker/certs.d/r.example/ca.crt on the node)"},
		{"too many", "toomanyrequests: You have reached your pull rate limit",
			"node n1 has reached the pull rate limit of registry r.example (a login may raise the limit: " + login},
		{"another processor", "no matching manifest for linux/amd64 in the manifest list entries",
			"image r.example/trian:1 is not built for linux/" + runtime.GOARCH + ", the architecture of node n1 (build the image for that architecture too)"},
		{"forbidden", "denied: requested access to the resource is denied",
			"registry r.example denied queue q access to image r.example/trian:1 " +
				"(ask the image's owner for access, or store a login that has access: " + login},
		{"something new", "the moon is in the way", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			asked := ErrorContext{Image: "r.example/trian:1", Registry: "r.example", Node: "n1", Queue: "q"}
			asked.HasAuth = c.name == "an old login"
			got, ok := asked.ExplainPullError(errors.New(c.answer))
			if got != c.want || ok != (c.want != "") {
				t.Errorf("ExplainPullError() =\n%s, want\n%s", got, c.want)
			}
		})
	}
}

func TestContainerMountErrorsAreExplained(t *testing.T) {
	const runc = "failed to create shim task: OCI runtime create failed: runc create failed: unable to start container process: error during container init: "
	for _, c := range []struct{ source, target, answer, reason string }{
		{"/no/such", "/data", `invalid mount config for type "bind": bind source path does not exist: /no/such`, "the path does not exist"},
		{"/set", "/data", "Duplicate mount point: /data", "another mount already uses the target path"},
		{"/set", "/data", "fill out specgen: /data: duplicate mount destination", "another mount already uses the target path"},
		{"/set", "/bin/sh", runc + `error mounting "/set" to rootfs at "/bin/sh": mount /set:/bin/sh (via /proc/self/fd/6), flags: 0x5000: not a directory: unknown`, "one path is a file and the other is a directory"},
		{"/set", "/proc/x", runc + `error mounting "/set" to rootfs at "/proc/x": "/d/merged/proc/x" cannot be mounted because it is inside /proc: unknown`, "the target path is reserved by the kernel"},
		{"/set", "/sys/x", runc + `error mounting "/set" to rootfs at "/sys/x": mkdir /d/merged/sys/x: read-only file system: unknown`, "the mount point cannot be created on a read-only file system"},
		{"/set", "/data", "Duplicate mount point: /data2", ""},
		{"/set", "/data", `exec: "/data": no such file or directory`, ""},
	} {
		want := ""
		if c.reason != "" {
			want = "directory " + c.source + " on node n1 cannot be mounted at " + c.target + " in image py: " + c.reason
		}
		if got, ok := (ErrorContext{Image: "py", Node: "n1"}).ExplainMountError(errors.New(c.answer), c.source, c.target); got != want || ok != (want != "") {
			t.Errorf("ExplainMountError(%q) =\n%s, want\n%s", c.answer, got, want)
		}
	}
}

// TestPullErrorPatternsCannotMatchImageNames checks that no error pattern can occur in an image
// name, and that rewording an error does not change its classification.
func TestPullErrorPatternsCannotMatchImageNames(t *testing.T) {
	for _, row := range pullErrorPatterns {
		if !strings.ContainsAny(row.substring, " :") || row.substring != strings.ToLower(row.substring) {
			t.Errorf("pullErrorPatterns has %q, want a lowercase pattern with a space or colon so that no image name matches",
				row.substring)
		}
		of := errors.New(row.substring + " ")
		if err := rewordError("in other words", of); starterror.Classify(err) != starterror.Classify(of) || err.Error() != "in other words" {
			t.Errorf("pattern %q: the error's class changed from %+v to %+v in rewordError(), want only the text to change",
				row.substring, starterror.Classify(of), starterror.Classify(err))
		}
	}
}
