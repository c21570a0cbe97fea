package datacmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/arrayoutput"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/arraymerge"
	"llmos/transport/chunk"
	"llmos/transport/clienttransfer"
)

// This file downloads the output of a whole array. Each index's version is a download of its own.

const maxConcurrentIndexPulls = 8

// outputPull is a download of an array's output.
type outputPull struct {
	a      *clibase.App
	flags  *DataPullFlags
	output arrayoutput.Output
	source func(*pb.ArtifactVersion) contentSource
	merger arraymerge.Merger
}

// checkOutputReachable returns an error if one of the unreachable versions is a part of the output.
func checkOutputReachable(output arrayoutput.Output, unreachable []uint64) error {
	unreachable = slices.Sorted(slices.Values(unreachable))
	isUnreachable := func(v *pb.ArtifactVersion) bool {
		_, found := slices.BinarySearch(unreachable, v.Version)
		return found
	}
	indices := output.Where(isUnreachable)
	if indices == "" {
		return nil
	}
	array := arrayoutput.ID(output.Newest)
	hint := fmt.Sprintf("wait until a node with a copy is reachable, or run: llmos run --again %s_INDEX", array)
	for _, part := range output.Parts {
		if v := part.Version; isUnreachable(v) && v.Store.GetStoredMs() > 0 {
			hint += fmt.Sprintf("; to download index %d from the store, run: llmos data pull --store %s --as-queue %s %s@%d", part.Index, v.Store.Location, v.Store.Queue, v.Artifact, v.Version)
			break
		}
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "no reachable node has the output of %s of job array %s", indices, array).Hint("%s", hint)
}

// pullArrayOutput downloads an output into the directory dest, and prints the new path. It downloads an
// incomplete output too, and then fails.
func pullArrayOutput(ctx context.Context, a *clibase.App, output arrayoutput.Output, source func(*pb.ArtifactVersion) contentSource, flags *DataPullFlags, dest string) error {
	newest := output.Newest
	if newest.ArrayPart == nil {
		return clibase.InvalidInputf("version %d of artifact %s is not from a job array, or is from a sweep", newest.Version, newest.Artifact).Hint("omit --by-index")
	}
	output.Parts = slices.DeleteFunc(output.Parts, func(p arrayoutput.Part) bool { return arrayoutput.IsLost(p.Version) })
	missing := output.Missing(nil)
	if missing != "" { // the local copy may have the only files of the missing indices
		flags = new(*flags)
		flags.delete = false
	}
	p := &outputPull{a: a, flags: flags, output: output, source: source}
	p.merger.ByIndex = flags.byIndex
	if err := p.download(ctx, dest); err != nil {
		return err
	}
	if conflicts := p.merger.Conflicts.Describe(); conflicts != "" {
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the download is incomplete: several indices wrote %s", conflicts).
			Hint("to get a directory for each index, add --by-index")
	}
	if missing != "" {
		return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the download is incomplete: it lacks the output of %s of job array %s", missing, newest.ArrayPart.Array).
			Hint("wait for the array, or rerun those indices with llmos run --again; to download one index, name its version, such as %s@%d", newest.Artifact, newest.Version)
	}
	return nil
}

func (p *outputPull) forEachPart(ctx context.Context, what string, do func(ctx context.Context, i int, part arrayoutput.Part) error) error {
	bar := NewTransferProgressBar(p.a)
	defer bar.Clear()
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxConcurrentIndexPulls)
	var done atomic.Int32
	for i, part := range p.output.Parts {
		group.Go(func() error {
			if err := ctx.Err(); err != nil {
				return err
			}
			if err := do(ctx, i, part); err != nil {
				return fmt.Errorf("index %d: %w", part.Index, err)
			}
			bar.setText(fmt.Sprintf("%s: %d of %d indices", what, done.Add(1), len(p.output.Parts)))
			return nil
		})
	}
	return group.Wait()
}

func (p *outputPull) fetchManifests(ctx context.Context) error {
	p.merger.Parts = make([]arraymerge.Part, len(p.output.Parts))
	return p.forEachPart(ctx, "listing", func(ctx context.Context, i int, part arrayoutput.Part) error {
		d, err := chunk.DigestFromBytes(part.Version.ManifestSha256)
		if err != nil {
			return err
		}
		return clienttransfer.RetryTransient(ctx, func() error {
			m, err := clienttransfer.FetchManifest(ctx, d, p.source(part.Version).read)
			p.merger.Parts[i] = arraymerge.Part{Index: part.Index, Version: part.Version.Version, Manifest: m}
			return err
		})
	})
}

func (p *outputPull) download(ctx context.Context, dest string) error {
	if len(p.output.Parts) == 0 {
		return nil // the caller reports the missing indices
	}
	if err := p.fetchManifests(ctx); err != nil {
		return err
	}
	newest := p.output.Newest
	files := p.merger.Plan()
	isFromOlderPart := func(f arraymerge.File) bool { return p.merger.Parts[f.Part].Version != newest.Version }
	alternative := "download to another directory: llmos data pull " + newest.Artifact + " DIR"
	if !p.flags.byIndex && !slices.ContainsFunc(files, isFromOlderPart) {
		return pullContent(ctx, p.a, newest.ManifestSha256, p.source(newest), p.flags, dest, newest.ContentName, alternative)
	}
	name := newest.ContentName
	if p.flags.byIndex {
		name = path.Base(newest.Artifact)
	}
	if err := chunk.CheckLocalName(name); err != nil {
		return clibase.InvalidInputf("the name %q is not valid on this machine", name)
	}
	to := filepath.Join(dest, name)
	if _, err := os.Lstat(to); err == nil && !p.flags.Force {
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s already exists", to).Hint("add --force to update the local copy, or %s", alternative)
	}
	// The directory keeps the finished parts of an interrupted download, which must have had the same plan.
	stagingRoot := filepath.Join(dest, "."+name+".llmos-indices")
	staging := filepath.Join(stagingRoot, fmt.Sprintf("%d-%d-%t", newest.Version, len(p.output.Parts), p.flags.byIndex))
	if err := p.downloadParts(ctx, files, filepath.Join(staging, "parts")); err != nil {
		return err
	}
	err := p.install(files, staging, to)
	if err = cmp.Or(err, os.RemoveAll(stagingRoot)); err != nil {
		return err
	}
	p.a.ReportDownload(to)
	return nil
}

// partPath returns the place of a part's content in dir.
func (p *outputPull) partPath(dir string, i int) string {
	v := p.output.Parts[i].Version
	return filepath.Join(dir, fmt.Sprint(v.Version), v.ContentName)
}

func (p *outputPull) downloadParts(ctx context.Context, files []arraymerge.File, dir string) error {
	selected := p.merger.Select(files)
	var total int64
	for _, f := range files {
		total += p.merger.Parts[f.Part].Manifest.Entries[f.Entry].Size
	}
	return p.forEachPart(ctx, "downloading", func(ctx context.Context, i int, part arrayoutput.Part) error {
		to := p.partPath(dir, i)
		if _, err := os.Lstat(to); err == nil || selected[i] == nil {
			return nil
		}
		if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil {
			return err
		}
		m := p.merger.Parts[i].Manifest
		source := p.source(part.Version)
		request := clienttransfer.PullRequest{Digest: m.Digest(), Manifest: m, BatchBytes: total, DestDir: filepath.Dir(to), Name: filepath.Base(to),
			OpenStream: source.read, OpenOffer: source.offer, Creds: source.creds}
		if !m.IsPacked() {
			request.Include = func(name string) bool {
				entry, _ := m.FindFile(name)
				return selected[i][entry]
			}
		}
		return clienttransfer.Pull(ctx, request)
	})
}

// install merges the downloaded parts, and moves the result to its destination.
func (p *outputPull) install(files []arraymerge.File, staging, to string) error {
	// An interrupted merge leaves incomplete parts, which the next download must not find.
	parts := filepath.Join(staging, "merging")
	merged := filepath.Join(staging, "merged")
	if err := errors.Join(os.RemoveAll(parts), os.RemoveAll(merged), os.MkdirAll(merged, 0o755)); err != nil {
		return err
	}
	if err := os.Rename(filepath.Join(staging, "parts"), parts); err != nil && len(files) > 0 {
		return err
	}
	selected := p.merger.Select(files)
	err := p.merger.Move(merged, func(part int) string {
		if selected[part] == nil {
			return ""
		}
		return p.partPath(parts, part)
	})
	if err != nil {
		return err
	}
	target, err := filepath.EvalSymlinks(to)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return os.Rename(merged, to)
	case err != nil:
		return err
	case p.flags.delete:
		if err := arraymerge.RemoveOthers(merged, target); err != nil {
			return err
		}
	}
	return arraymerge.Overwrite(merged, target)
}
