package container

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"llmos/agent/exec/docker"
	"llmos/agent/exec/starterror"
	"llmos/proto/taskconventions"
)

// registryCheckTimeout limits the request that compares a cached image with its registry.
const registryCheckTimeout = 5 * time.Second

// ResolvedImage is the image to which a name resolved on one node. It corresponds to FoundImage in
// types.proto, which documents the fields.
type ResolvedImage struct {
	ID        string `json:"id"`
	Reference string `json:"reference,omitempty"`
}

// ImageResolver finds or pulls the image of one task.
type ImageResolver struct {
	Client *docker.Client
	Name   string     // image name from the role
	Node   string     // node name, for messages
	Store  ImageStore // tracks the images that llmos has pulled

	Pinned ResolvedImage // the image that the job has recorded for Name; zero if there is none
	Access RegistryAccess

	Retry         func(ctx context.Context, attempt func() error) error // retries attempt on transient errors
	LogNotice     func(text string)                                     // writes to the task log
	SetWaitReason func(what string)                                     // reports what delays the task; "" clears the reason

	hasLogin bool     // the latest request to a registry had credentials
	pin      *os.File // protects the resolved image from pruning; nil if llmos did not pull the image
}

// Close unpins the resolved image. The image can then be pruned unless a container uses the image.
func (r *ImageResolver) Close() { _ = r.pin.Close() }

// Resolve returns the job's pinned image, or else the image that r.Name has in its registry now. It pulls the image if
// necessary.
func (r *ImageResolver) Resolve(ctx context.Context) (docker.Image, ResolvedImage, error) {
	defer r.SetWaitReason("")
	reference := cmp.Or(r.Pinned.Reference, r.Name)
	var isConfirmed, mustPull bool
	cached, err := r.inspect(ctx, r.Name)
	switch {
	case docker.IsNotFound(err):
		mustPull = r.Pinned.Reference == "" // another queue's pull may end meanwhile
	case err != nil:
		return docker.Image{}, ResolvedImage{}, r.explainError(err, false)
	case r.Pinned.Reference == "":
		if isConfirmed, err = r.confirmCached(ctx, cached); err != nil {
			return docker.Image{}, ResolvedImage{}, r.explainError(err, true)
		}
		if !isConfirmed { // another task can move the name meanwhile
			reference = cached.ID
		}
	case cached.ID == r.Pinned.ID: // a loaded image has no digest
		reference = cached.ID
	}
	image, fetched, err := r.ensureImage(ctx, reference, mustPull)
	if err != nil {
		return image, ResolvedImage{}, r.explainError(err, fetched)
	}
	if isUnsupportedArch(image.Architecture) {
		const message = "image %s is built for %s, but the architecture of node %s is %s"
		return image, ResolvedImage{}, fmt.Errorf(message, r.Name, image.Architecture, r.Node, runtime.GOARCH)
	}
	found := ResolvedImage{ID: image.ID, Reference: r.Pinned.Reference}
	if found.Reference == "" && (fetched || isConfirmed || r.wasPulled(image)) {
		found.Reference = repoDigest(image, r.Name)
	}
	if r.Access.IsRestricted && (fetched || isConfirmed) {
		r.Store.recordAccess(image.ID, r.Access.Queue)
	}
	return image, found, nil
}

func (r *ImageResolver) inspect(ctx context.Context, reference string) (image docker.Image, err error) {
	err = r.Retry(ctx, func() (err error) {
		image, err = r.Client.InspectImage(ctx, reference)
		return err
	})
	return image, err
}

// confirmCached asks the registry about the node's image for r.Name, and pulls a newer one. It reports whether the
// registry has confirmed the image that r.Name has afterwards. The error is nil if the task may use that image.
func (r *ImageResolver) confirmCached(ctx context.Context, cached docker.Image) (bool, error) {
	isLocal := originOf(cached) == "" && !r.Store.hasRecord(cached.ID)
	if isLocal && !docker.IsMutableTag(r.Name) {
		return false, nil
	}
	needsNoAccess := isLocal || !r.Access.IsRestricted
	if !needsNoAccess && !r.Store.hasAccess(cached.ID, r.Access.Queue) {
		return true, r.Retry(ctx, func() error { return r.askRegistry(ctx, cached, func(error) bool { return false }) })
	}
	mayUseCached := func(err error) bool { return needsNoAccess || starterror.Classify(err).Source == starterror.Registry }
	err := r.askRegistry(ctx, cached, mayUseCached)
	if err == nil || ctx.Err() != nil || !mayUseCached(err) {
		return true, err
	}
	if r.wasPulled(cached) {
		r.LogNotice("using the node's copy of image " + r.Name + ", because the registry has not confirmed the image: " + err.Error())
	}
	return false, nil
}

// wasPulled reports whether an image is known to come from a registry. Podman gives local builds a digest too, and so does
// Docker's containerd store, where that digest is the ID.
func (r *ImageResolver) wasPulled(image docker.Image) bool {
	origin := originOf(image)
	isProof := origin != "" && r.Client.Version().Kind != "podman" && !strings.HasSuffix(origin, "@"+image.ID)
	return isProof || r.Store.hasRecord(image.ID)
}

// askRegistry updates a cached image with the task's credentials. isFinal is as for refresh.
func (r *ImageResolver) askRegistry(ctx context.Context, cached docker.Image, isFinal func(error) bool) error {
	own := repoDigest(cached, r.Name)
	if origin := originOf(cached); own == "" && origin != "" { // the name is an ID, or a tag that exists only on the node
		return r.refresh(ctx, origin, isFinal)
	}
	// Some runtimes give a digest to a local build, which a pull of the tag would replace.
	if !docker.IsMutableTag(r.Name) && !r.Store.hasRecord(cached.ID) {
		if err := r.refresh(ctx, own, isFinal); err != nil {
			return err
		}
	}
	return r.refresh(ctx, r.Name, isFinal)
}

// refresh pulls reference unless the registry has the node's version. isFinal reports whether to return an error of that
// quick check. Otherwise the pull decides, which waits longer.
func (r *ImageResolver) refresh(ctx context.Context, reference string, isFinal func(error) bool) error {
	if r.Client.Version().Kind == "podman" { // Podman's API lacks the check
		return r.pull(ctx, reference)
	}
	auth := r.authHeader(ctx, reference)
	checkCtx, cancel := context.WithTimeout(ctx, registryCheckTimeout)
	defer cancel()
	isCurrent, err := r.Client.IsImageUpToDate(checkCtx, reference, auth)
	if err != nil && checkCtx.Err() != nil {
		err = starterror.Wrap(starterror.Registry, true, fmt.Errorf("no response within %s", registryCheckTimeout))
	}
	if isCurrent || err != nil && isFinal(err) {
		return err
	}
	if err == nil {
		r.LogNotice("pulling image " + reference + ", because the registry has a newer version")
	}
	r.reportPullProgress(docker.PullProgress{})
	return r.pull(ctx, reference)
}

// originOf returns a reference with a digest under which a registry may have the image, or "" for a local build.
func originOf(image docker.Image) string {
	for _, reference := range image.RepoDigests {
		if !strings.HasPrefix(reference, "localhost/") { // Podman's prefix for local builds
			return reference
		}
	}
	return ""
}

// repoDigest returns the name@digest reference by which other nodes can pull the image, or "" if
// the image did not come from that repository.
func repoDigest(image docker.Image, name string) string {
	name = taskconventions.ImageRepository(name)
	for _, d := range image.RepoDigests {
		if at := taskconventions.ImageRepository(d); at == name || strings.HasSuffix(at, "/"+name) { // Podman adds docker.io/library
			return d
		}
	}
	return ""
}

// ensureImage returns the image for reference, pulling the image if needed, and pins the image
// against pruning.
func (r *ImageResolver) ensureImage(ctx context.Context, reference string, mustPull bool) (image docker.Image, fetched bool, err error) {
	err = r.Retry(ctx, func() (err error) {
		if image, err = r.Client.InspectImage(ctx, reference); docker.IsNotFound(err) || mustPull {
			if !fetched {
				fetched = true
				r.LogNotice("pulling image " + reference)
				r.reportPullProgress(docker.PullProgress{}) // a retry keeps the reason that r.Retry has set
			}
			if err = r.pull(ctx, reference); err == nil {
				image, err = r.Client.InspectImage(ctx, reference)
			}
		}
		if err == nil {
			r.Close()
			if r.pin = r.Store.pinImage(image.ID); r.pin != nil {
				image, err = r.Client.InspectImage(ctx, image.ID) // the image may have been pruned before it was pinned
			}
		}
		return err
	})
	return image, fetched, err
}

func (r *ImageResolver) authHeader(ctx context.Context, reference string) string {
	header := r.Access.FindLogin(ctx, reference, r.LogNotice).Header(docker.RegistryHost(reference))
	r.hasLogin = header != ""
	return header
}

// pull pulls an image, pruning unused images that llmos pulled if disk space is needed.
func (r *ImageResolver) pull(ctx context.Context, reference string) error {
	auth := r.authHeader(ctx, reference)
	// Docker takes a manifest that it has cached for any repository, so a successful pull proves no access.
	if r.Access.IsRestricted && r.Client.Version().Kind != "podman" {
		if err := r.checkAccess(ctx, reference, auth); err != nil {
			return err
		}
	}
	done := r.Store.trackPull(ctx, r.Client, reference)
	pruner := r.Store.NewPruner(ctx, r.Client)
	_ = pruner.PruneIfLow(ctx) // the pull itself reports a lack of space
	var lastTotal int64
	onProgress := func(p docker.PullProgress) {
		r.reportPullProgress(p)
		if p.Total > lastTotal {
			lastTotal = p.Total
			pruner.PruneUntilFree(ctx, unpackedSizeFactor*(p.Total-p.Done))
		}
	}
	err := r.Client.Pull(ctx, reference, auth, onProgress)
	if err != nil && strings.Contains(err.Error(), "no space left on device") && pruner.PruneUntilFree(ctx, PruneAll) > 0 {
		err = r.Client.Pull(ctx, reference, auth, onProgress)
	}
	if err == nil {
		done(ctx)
	}
	return err
}

func (r *ImageResolver) checkAccess(ctx context.Context, reference, auth string) error {
	ctx, watchdog := docker.NewPullWatchdog(ctx, docker.PullStallTimeout)
	_, err := r.Client.RegistryDigest(ctx, reference, auth)
	return watchdog.Finish(err)
}

// reportPullProgress publishes the pull progress as the task's wait reason.
func (r *ImageResolver) reportPullProgress(p docker.PullProgress) {
	switch {
	case p.Done < p.Total:
		r.SetWaitReason(taskconventions.PullingImage + r.Name + ": " + p.String())
	case p.Total > 0:
		r.SetWaitReason("extracting image " + r.Name)
	default:
		r.SetWaitReason(taskconventions.PullingImage + r.Name)
	}
}

func (r *ImageResolver) errorContext() ErrorContext {
	image := cmp.Or(r.Pinned.Reference, r.Name)
	return ErrorContext{Image: image, Registry: docker.RegistryHost(r.Name), Node: r.Node, Queue: r.Access.Queue, HasAuth: r.hasLogin}
}

// explainError rewrites a runtime error for users. The fetched argument means that a pull was
// attempted.
func (r *ImageResolver) explainError(err error, fetched bool) error {
	if errors.Is(err, context.Canceled) {
		return err
	}
	v, a := starterror.Classify(err), r.errorContext()
	if message, ok := a.ExplainPullError(err); ok && fetched {
		r.LogNotice("container runtime error: " + err.Error())
		return rewordError(message, err)
	}
	switch {
	case v.Source == starterror.Registry && v.Transient:
		return fmt.Errorf("registry %s is unreachable, and image %s is not on node %s: %w", a.Registry, r.Name, r.Node, err)
	case fetched && v.Source != starterror.Runtime:
		return fmt.Errorf("image %s is not on node %s and could not be pulled: %w", r.Name, r.Node, err)
	}
	return fmt.Errorf("image %s cannot be used on node %s: %w", r.Name, r.Node, err)
}

// isUnsupportedArch reports whether this host can run the architecture neither natively nor through
// a registered emulator.
func isUnsupportedArch(architecture string) bool {
	if slices.Contains([]string{"", runtime.GOARCH}, architecture) || architecture == "386" && runtime.GOARCH == "amd64" || architecture == "arm" && runtime.GOARCH == "arm64" {
		return false
	}
	emulators, _ := filepath.Glob("/proc/sys/fs/binfmt_misc/*-*") // such as qemu-aarch64
	return len(emulators) == 0
}
