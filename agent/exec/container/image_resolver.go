package container

import (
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

// tagCheckTimeout limits the registry request that checks whether a mutable tag has changed.
const tagCheckTimeout = 5 * time.Second

// ResolvedImage is the image to which a name resolved on one node. It corresponds to FoundImage in
// types.proto, which documents the fields.
type ResolvedImage struct {
	ID        string `json:"id"`
	Reference string `json:"reference,omitempty"`
	Lookups   int    `json:"lookups,omitempty"`
	NodeLocal bool   `json:"own,omitempty"`
}

// ImageResolver finds or pulls the image of one task.
type ImageResolver struct {
	Client *docker.Client
	Name   string     // image name from the role
	Node   string     // node name, for messages
	Store  ImageStore // tracks the images that llmos has pulled

	Retry         func(ctx context.Context, attempt func() error) error // retries attempt on transient errors
	LogNotice     func(text string)                                     // writes to the task log
	SetWaitReason func(what string)                                     // reports what delays the task; "" clears the reason

	registryAuth string
	pin          *os.File // protects the resolved image from pruning; nil if llmos did not pull the image
}

// Close unpins the resolved image. The image can then be pruned unless a container uses the image.
func (r *ImageResolver) Close() { _ = r.pin.Close() }

// Resolve returns the image for r.Name. It pulls the image if the image is missing or a mutable tag
// has changed.
func (r *ImageResolver) Resolve(ctx context.Context) (docker.Image, ResolvedImage, error) {
	defer r.SetWaitReason("")
	lookups := 0
	if docker.IsMutableTag(r.Name) {
		if _, err := r.Client.InspectImage(ctx, r.Name); err == nil && r.refreshMutableTag(ctx) {
			lookups = 1
		}
	}
	image, fetched, err := r.ensureImage(ctx, r.Name, r.Retry)
	if fetched {
		lookups = 1
	}
	return r.finishResolve(image, ResolvedImage{Reference: repoDigest(image, r.Name), Lookups: lookups}, fetched, err)
}

// finishResolve checks the image's architecture, sets found.ID and rewrites err for users.
func (r *ImageResolver) finishResolve(image docker.Image, found ResolvedImage, fetched bool, err error) (docker.Image, ResolvedImage, error) {
	if err == nil && isUnsupportedArch(image.Architecture) {
		err = fmt.Errorf("image %s is built for %s, but the architecture of node %s is %s", r.Name, image.Architecture, r.Node, runtime.GOARCH)
	} else if err != nil && !errors.Is(err, context.Canceled) {
		err = r.explainError(err, fetched)
	}
	found.ID = image.ID
	return image, found, err
}

// ResolvePeerImage returns the image that another rank resolved. If the registry has dropped that
// image, ResolvePeerImage pulls r.Name again and increments Lookups, so that the other ranks switch
// to the new image. If no registry ever had the image, each node uses its local image.
func (r *ImageResolver) ResolvePeerImage(ctx context.Context, other ResolvedImage) (docker.Image, ResolvedImage, error) {
	defer r.SetWaitReason("")
	retry := r.Retry
	if other.Lookups == 0 { // the registry may not exist, so do not wait for it
		retry = func(_ context.Context, attempt func() error) error { return attempt() }
	}
	image, _, err := r.ensureImage(ctx, other.Reference, retry)
	if err == nil {
		return r.finishResolve(image, ResolvedImage{Reference: other.Reference, Lookups: other.Lookups}, true, nil)
	}
	_, kind, _ := r.errorContext().ExplainPullError(err)
	unreachable := starterror.Classify(err) == starterror.Class{Source: starterror.Registry, Transient: true}
	if kind != PullErrorNotFound && (other.Lookups > 0 || !unreachable) {
		return r.finishResolve(image, ResolvedImage{}, true, err)
	}
	r.reportPullProgress(docker.PullProgress{})
	if err = r.pull(ctx, r.Name); err == nil || other.Lookups > 0 {
		if err == nil {
			image, _, err = r.ensureImage(ctx, r.Name, retry)
		}
		return r.finishResolve(image, ResolvedImage{Reference: repoDigest(image, r.Name), Lookups: other.Lookups + 1}, true, err)
	}
	r.LogNotice("the ranks have different local images named " + r.Name + ", and no registry has the image, so node " + r.Node + " uses its local image")
	image, _, err = r.ensureImage(ctx, r.Name, retry)
	return r.finishResolve(image, ResolvedImage{NodeLocal: true}, true, err)
}

// repoDigest returns the name@digest reference by which other nodes can pull the image, or "" if
// the image did not come from that repository.
func repoDigest(image docker.Image, name string) string {
	name = docker.RepositoryName(name)
	for _, d := range image.RepoDigests {
		if at := docker.RepositoryName(d); at == name || strings.HasSuffix(at, "/"+name) { // Podman adds the prefix docker.io/library
			return d
		}
	}
	return ""
}

// ensureImage returns the image for reference, pulling the image if needed, and pins the image
// against pruning.
func (r *ImageResolver) ensureImage(ctx context.Context, reference string, retry func(context.Context, func() error) error) (image docker.Image, fetched bool, err error) {
	err = retry(ctx, func() (err error) {
		if image, err = r.Client.InspectImage(ctx, reference); docker.IsNotFound(err) {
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

// refreshMutableTag pulls r.Name if the registry has a newer image, and reports whether the local
// image is now confirmed as current. A failure is not fatal: the local image is usable and may have
// been built locally.
func (r *ImageResolver) refreshMutableTag(ctx context.Context) bool {
	if r.registryAuth == "" {
		r.registryAuth = LookupRegistryAuth(ctx, r.Name, r.LogNotice)
	}
	checkCtx, cancel := context.WithTimeout(ctx, tagCheckTimeout)
	defer cancel()
	newest, err := r.Client.IsImageUpToDate(checkCtx, r.Name, r.registryAuth)
	if err != nil || newest {
		return err == nil
	}
	r.LogNotice("pulling image " + r.Name + ", because the registry has a newer version")
	r.reportPullProgress(docker.PullProgress{})
	if err := r.pull(ctx, r.Name); err != nil {
		r.LogNotice("using the node's older copy of the image: " + r.explainError(err, true).Error())
		return false
	}
	return true
}

// LookupRegistryAuth returns the node's credentials for the image's registry, or "" if there are
// none. If the lookup fails, the reason is passed to note.
func LookupRegistryAuth(ctx context.Context, image string, note func(string)) string {
	login, err := docker.RegistryAuthHeader(ctx, docker.RegistryHost(image), docker.AuthFilePaths(os.Getenv, os.Geteuid()))
	if err != nil {
		note("pulling without registry credentials: " + err.Error())
	}
	return login
}

// pull pulls an image, pruning unused images that llmos pulled if disk space is needed.
func (r *ImageResolver) pull(ctx context.Context, reference string) error {
	if r.registryAuth == "" {
		r.registryAuth = LookupRegistryAuth(ctx, r.Name, r.LogNotice)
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
	err := r.Client.Pull(ctx, reference, r.registryAuth, onProgress)
	if err != nil && strings.Contains(err.Error(), "no space left on device") && pruner.PruneUntilFree(ctx, PruneAll) > 0 {
		err = r.Client.Pull(ctx, reference, r.registryAuth, onProgress)
	}
	if err == nil {
		done(ctx)
	}
	return err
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
	return ErrorContext{Image: r.Name, Registry: docker.RegistryHost(r.Name), Node: r.Node, HasAuth: r.registryAuth != ""}
}

// explainError rewrites a runtime error for users. The fetched argument means that a pull was
// attempted.
func (r *ImageResolver) explainError(err error, fetched bool) error {
	v, a := starterror.Classify(err), r.errorContext()
	if message, _, ok := a.ExplainPullError(err); ok && fetched {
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
