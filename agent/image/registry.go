package image

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"

	"llmos/agent/exec"
	"llmos/agent/exec/docker"
	sources "llmos/agent/importer"
	"llmos/proto/registryauth"
	"llmos/proto/util/humanize"
)

// This file is the client for registries.

const (
	// ResolveTimeout limits the requests that precede a download.
	ResolveTimeout = 20 * time.Second
	maxLayers      = 1000
	maxConfigBytes = 4 << 20
)

// A Repository is an image's name, with the rights of one queue.
type Repository struct {
	Image     string // with a tag or a digest
	Queue     string // for messages
	Login     registryauth.Login
	Transport http.RoundTripper

	reference name.Reference
	puller    *remote.Puller
}

// Remote is one architecture of an image in a registry.
type Remote struct {
	Architecture string
	Digest       string // of the manifest

	repository *Repository
	manifest   *v1.Manifest   // nil until it is needed
	config     *v1.ConfigFile // likewise
}

func (r *Repository) connect() (err error) {
	if r.puller != nil {
		return nil
	}
	var options []name.Option
	if sources.IsPlainMirror(docker.RegistryHost(r.Image)) {
		options = append(options, name.Insecure)
	}
	if r.reference, err = name.ParseReference(r.Image, options...); err != nil {
		return r.problemf("invalid image name IMAGE (use a lowercase name such as docker.io/library/python:3.12)")
	}
	auth := authn.Anonymous
	if login := r.Login; login != (registryauth.Login{}) {
		auth = authn.FromConfig(authn.AuthConfig{Username: login.Username, Password: login.Password, IdentityToken: login.Token})
	}
	noRetries := remote.WithRetryBackoff(remote.Backoff{Steps: 1}) // the callers retry
	r.puller, err = remote.NewPuller(remote.WithAuth(auth), remote.WithTransport(r.Transport), remote.WithUserAgent("llmos"), noRetries)
	return err
}

// Digest returns the digest that the image has now. Registries do not count this request as a pull.
func (r *Repository) Digest(ctx context.Context) (string, error) {
	if err := r.connect(); err != nil {
		return "", err
	}
	found, err := r.puller.Head(ctx, r.reference)
	if err != nil {
		return "", r.explain(err)
	}
	return found.Digest.String(), nil
}

// Resolve returns the digest of the image, and those of the architectures that the image has. The error is a *Problem.
func (r *Repository) Resolve(ctx context.Context, architectures []string) (digest string, found []*Remote, err error) {
	if err := r.connect(); err != nil {
		return "", nil, err
	}
	top, err := r.puller.Get(ctx, r.reference)
	if err != nil {
		return "", nil, r.explain(err)
	}
	candidates := []v1.Descriptor{top.Descriptor}
	if top.MediaType.IsIndex() {
		index, err := v1.ParseIndexManifest(bytes.NewReader(top.Manifest))
		if err != nil {
			return "", nil, r.problemf("image IMAGE has an invalid index")
		}
		candidates = index.Manifests
	}
	var others []string
	for _, d := range candidates {
		image := &Remote{Digest: d.Digest.String(), repository: r}
		platform := d.Platform
		if !top.MediaType.IsIndex() {
			if platform, err = image.readPlatform(ctx, top.Manifest); err != nil {
				return "", nil, err
			}
		}
		if platform == nil || platform.OS == "unknown" { // an attestation
			continue
		}
		image.Architecture = platform.Architecture
		isFound := slices.ContainsFunc(found, func(other *Remote) bool { return other.Architecture == image.Architecture })
		if platform.OS != "linux" || isFound || !slices.Contains(architectures, image.Architecture) {
			others = append(others, platform.OS+"/"+platform.Architecture)
			continue
		}
		found = append(found, image)
	}
	if len(found) == 0 {
		const message = "image IMAGE is built for %.200s, but the nodes need linux/%s (build the image for that architecture too)"
		return "", nil, r.problemf(message, strings.Join(others, ", "), strings.Join(architectures, " or linux/"))
	}
	return top.Digest.String(), found, nil
}

func (r *Remote) readPlatform(ctx context.Context, manifest []byte) (*v1.Platform, error) {
	if err := r.parseManifest(manifest); err != nil {
		return nil, err
	}
	config, err := r.readConfigFile(ctx)
	if err != nil {
		return nil, err
	}
	return &v1.Platform{OS: cmp.Or(config.OS, "linux"), Architecture: config.Architecture}, nil
}

func (r *Remote) parseManifest(data []byte) (err error) {
	r.manifest, err = v1.ParseManifest(bytes.NewReader(data))
	if err != nil || !r.manifest.Config.MediaType.IsConfig() || r.manifest.Config.Size > maxConfigBytes {
		return r.repository.problemf("IMAGE is not a container image in the format of OCI or Docker")
	}
	left := int64(MaxBytes)
	for _, l := range r.manifest.Layers {
		if l.Size < 0 || l.Size > left || len(r.manifest.Layers) > maxLayers {
			return r.repository.problemf("image IMAGE has more than %d layers, or more than %s", maxLayers, humanize.Bytes(MaxBytes))
		}
		left -= l.Size
	}
	return nil
}

// readConfig loads the manifest if necessary, and returns the settings that tasks use.
func (r *Remote) readConfig(ctx context.Context) (exec.ImageConfig, error) {
	ctx, cancel := context.WithTimeout(ctx, ResolveTimeout)
	defer cancel()
	if r.manifest == nil {
		found, err := r.repository.puller.Get(ctx, r.repository.reference.Context().Digest(r.Digest))
		if err != nil {
			return exec.ImageConfig{}, r.repository.explain(err)
		}
		if err := r.parseManifest(found.Manifest); err != nil {
			return exec.ImageConfig{}, err
		}
	}
	file, err := r.readConfigFile(ctx)
	if err != nil {
		return exec.ImageConfig{}, err
	}
	c := file.Config
	return exec.ImageConfig{Digest: r.Digest, Env: c.Env, Entrypoint: c.Entrypoint, Cmd: c.Cmd, User: c.User, WorkingDir: c.WorkingDir}, nil
}

func (r *Remote) readConfigFile(ctx context.Context) (*v1.ConfigFile, error) {
	if r.config != nil {
		return r.config, nil
	}
	blob, err := r.openBlob(ctx, r.manifest.Config)
	if err != nil {
		return nil, r.repository.explain(err)
	}
	defer blob.Close()
	data, err := io.ReadAll(io.LimitReader(blob, maxConfigBytes+1))
	if err != nil {
		return nil, r.repository.explain(err)
	}
	if r.config, err = v1.ParseConfigFile(bytes.NewReader(data)); err != nil || len(data) > maxConfigBytes {
		return nil, r.repository.problemf("image IMAGE has an invalid configuration")
	}
	return r.config, nil
}

// openBlob returns a stream that verifies the digest at its end.
func (r *Remote) openBlob(ctx context.Context, d v1.Descriptor) (io.ReadCloser, error) {
	blob, err := r.repository.puller.Layer(ctx, r.repository.reference.Context().Digest(d.Digest.String()))
	if err != nil {
		return nil, err
	}
	return blob.Compressed()
}

// readLayer calls read with the decompressed archive of a layer. A failure of the registry is a *Problem.
func (r *Remote) readLayer(ctx context.Context, d v1.Descriptor, onRead func(n int), read func(archive io.Reader) error) error {
	ctx, watchdog := docker.NewPullWatchdog(ctx, docker.PullStallTimeout)
	blob, err := r.openBlob(ctx, d)
	if err != nil {
		return r.repository.explain(watchdog.Finish(err))
	}
	defer blob.Close()
	download := &observedReader{from: io.LimitReader(blob, d.Size+1), onRead: func(n int) {
		watchdog.Extend(docker.PullStallTimeout)
		onRead(n)
	}}
	var archive *observedReader
	err = decompress(download, func(plain io.Reader) error {
		archive = &observedReader{from: plain, onRead: func(int) {}}
		return read(archive)
	})
	stalled := watchdog.Finish(download.err)
	switch {
	case download.err != nil:
		return r.repository.explain(stalled)
	case download.bytes > d.Size:
		return invalidImagef("layer %s is longer than its manifest states", d.Digest)
	case err != nil && (archive == nil || archive.err != nil || errors.Is(err, io.ErrUnexpectedEOF)):
		return invalidImagef("layer %s is damaged: %v", d.Digest, err)
	}
	return err
}

// decompress calls read with the data of a gzip or zstd stream, or with any other stream itself.
func decompress(stream io.Reader, read func(io.Reader) error) error {
	in := bufio.NewReaderSize(stream, 256<<10)
	magic, _ := in.Peek(4) // the next read repeats an error
	switch {
	case bytes.HasPrefix(magic, []byte{0x1f, 0x8b}):
		plain, err := gzip.NewReader(in)
		if err != nil {
			return err
		}
		return read(plain)
	case bytes.Equal(magic, []byte{0x28, 0xb5, 0x2f, 0xfd}):
		plain, err := zstd.NewReader(in, zstd.WithDecoderConcurrency(1))
		if err != nil {
			return err
		}
		defer plain.Close()
		return read(plain)
	}
	return read(in)
}

// observedReader counts the bytes of a stream, and keeps its error.
type observedReader struct {
	from   io.Reader
	onRead func(n int)
	bytes  int64
	err    error // never io.EOF
}

func (r *observedReader) Read(p []byte) (int, error) {
	n, err := r.from.Read(p)
	r.bytes += int64(n)
	r.onRead(n)
	if err != nil && err != io.EOF {
		r.err = err
	}
	return n, err
}
