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
	for _, c := range []struct{ name, answer, want string }{
		{"absent, of Docker", "manifest for r.example/trian:1 not found: manifest unknown: manifest unknown", "registry r.example has no image r.example/trian:1 (look at its name and its tag)"},
		{"absent, of Podman", "initializing source docker://r.example/trian:1: reading manifest 1 in r.example/trian: manifest unknown: manifest unknown",
			"registry r.example has no image r.example/trian:1 (look at its name and its tag)"},
		{"absent or private", "pull access denied for trian, repository does not exist or may require 'docker login': denied: requested access to the resource is denied",
			"registry r.example has no image r.example/trian:1 that node n1 may fetch (look at its name; if it is private, run `docker login r.example` there)"},
		{"no login, of Docker", `Head "http://r.example/v2/trian/manifests/1": no basic auth credentials`,
			"registry r.example wants a login for image r.example/trian:1, and node n1 has none (run `docker login r.example` there, as the agent's user)"},
		{"no login, of Podman", "initializing source docker://r.example/trian:1: reading manifest 1 in r.example/trian: unauthorized: authentication required",
			"registry r.example wants a login for image r.example/trian:1, and node n1 has none (run `docker login r.example` there, as the agent's user)"},
		{"an old login", "unauthorized: authentication required",
			"registry r.example does not take the login that node n1 has for it; it may have expired (run `docker login r.example` there again, as the agent's user)"},
		{"half a layer", `writing blob: storing blob to file "/var/tmp/storage4199696455/1": happened during read: unexpected EOF`,
			"registry r.example sends only a part of image r.example/trian:1 and hangs up (look at it, or at what lies between it and node n1)"},
		{"other bytes, of Docker", "filesystem layer verification failed for digest sha256:b34049ed437d0122a22de0e209ae51877e7b053e9b5039bde9173a6f0f851381",
			"registry r.example sends image r.example/trian:1 damaged (push it again, or look at what lies between it and node n1)"},
		{"other bytes, of Podman", `writing blob: storing blob to file "/var/tmp/storage1554830994/1": happened during read: Digest did not match, expected sha256:b3, got sha256:ef`,
			"registry r.example sends image r.example/trian:1 damaged (push it again, or look at what lies between it and node n1)"},
		{"another description, of Docker", "error pulling image configuration: image config verification failed for digest sha256:570d",
			"registry r.example sends image r.example/trian:1 damaged (push it again, or look at what lies between it and node n1)"},
		{"another description, of Podman", "parsing image configuration: Download config.json digest sha256:50 does not match expected sha256:d9",
			"registry r.example sends image r.example/trian:1 damaged (push it again, or look at what lies between it and node n1)"},
		{"a word alone", "unauthorized", "registry r.example wants a login for image r.example/trian:1, and node n1 has none (run `docker login r.example` there, as the agent's user)"},
		{"no name, of Docker", "invalid reference format: repository name must be lowercase",
			"r.example/trian:1 is not the name of an image (write such as docker.io/library/python:3.12, all in lower case)"},
		{"no name, of Podman", "normalizing image: normalizing name for compat API: repository name must be lowercase",
			"r.example/trian:1 is not the name of an image (write such as docker.io/library/python:3.12, all in lower case)"},
		{"a full disk", "failed to register layer: Error processing tar file(exit status 1): write /bulk: no space left on device",
			"node n1 has no room left for image r.example/trian:1 (llmos removes only images that it has fetched and that nobody uses: make room there)"},
		{"no registry", `Get "https://r.example/v2/": dial tcp: lookup r.example on 127.0.0.53:53: no such host`,
			"there is no registry r.example, so image r.example/trian:1 cannot be fetched (look at its name, or at the name servers of node n1)"},
		{"HTTP alone", `pinging container registry r.example: Get "https://r.example/v2/": http: server gave HTTP response to HTTPS client`,
			"registry r.example speaks HTTP alone, which the container engine of node n1 does not trust (name it in the engine's insecure registries, or give it a certificate)"},
		{"its own authority", `Get "https://r.example/v2/": x509: certificate signed by unknown authority`,
			"the container engine of node n1 does not trust the certificate of registry r.example (put the authority's into /etc/docker/certs.d/r.example/ca.crt there)"},
		{"too many", "toomanyrequests: You have reached your pull rate limit", "registry r.example gives node n1 no more images for now (a login there may have a higher limit)"},
		{"another processor", "no matching manifest for linux/amd64 in the manifest list entries",
			"image r.example/trian:1 is not made for linux/" + runtime.GOARCH + ", which node n1 has (build it for that too)"},
		{"forbidden", "denied: requested access to the resource is denied",
			"registry r.example does not let node n1 fetch image r.example/trian:1 (ask its owner, or run `docker login r.example` there as somebody who may)"},
		{"something new", "the moon is in the way", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			asked := ErrorContext{Image: "r.example/trian:1", Registry: "r.example", Node: "n1", HasAuth: c.name == "an old login"}
			got, _, ok := asked.ExplainPullError(errors.New(c.answer))
			if got != c.want || ok != (c.want != "") {
				t.Errorf("got  %s\nwant %s", got, c.want)
			}
		})
	}
}

func TestContainerMountErrorsAreExplained(t *testing.T) {
	const runc = "failed to create shim task: OCI runtime create failed: runc create failed: unable to start container process: error during container init: "
	for _, c := range []struct{ source, target, answer, reason string }{
		{"/no/such", "/data", `invalid mount config for type "bind": bind source path does not exist: /no/such`, "it is not there"},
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
			want = "folder " + c.source + " of node n1 cannot be mounted at " + c.target + " in image py: " + c.reason
		}
		if got, ok := (ErrorContext{Image: "py", Node: "n1"}).ExplainMountError(errors.New(c.answer), c.source, c.target); got != want || ok != (want != "") {
			t.Errorf("%s\ngot  %s\nwant %s", c.answer, got, want)
		}
	}
}

// TestPullErrorPatternsCannotMatchImageNames checks that no error pattern can occur in an image
// name, and that rewording an error does not change its classification.
func TestPullErrorPatternsCannotMatchImageNames(t *testing.T) {
	for _, row := range pullErrorPatterns {
		if !strings.ContainsAny(row.substring, " :") || row.substring != strings.ToLower(row.substring) {
			t.Errorf("%q could be a part of a name, or is never found", row.substring)
		}
		of := errors.New(row.substring + " ")
		if err := rewordError("in other words", of); starterror.Classify(err) != starterror.Classify(of) || err.Error() != "in other words" {
			t.Errorf("%q: %+v, in other words %+v", row.substring, starterror.Classify(of), starterror.Classify(err))
		}
	}
}
