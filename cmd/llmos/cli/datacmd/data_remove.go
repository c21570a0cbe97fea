package datacmd

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cmdutil"
	"llmos/proto/arrayoutput"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/server/jobspec"
)

// dataRemoveFlags holds the flags of `llmos data rm`.
type dataRemoveFlags struct {
	dataFlags
	olderThan clibase.AgeFlag
	match     string
	user      string
	all       bool
	internal  bool
	dryRun    bool
	yes       bool
}

// versionRemoval is an artifact version that `llmos data rm` has selected.
type versionRemoval struct {
	Artifact  string `json:"artifact"`
	Version   uint64 `json:"version"`
	SizeBytes int64  `json:"size_bytes"`
	Kept      string `json:"kept,omitempty"` // why the version is not deleted
}

func (r *versionRemoval) String() string { return fmt.Sprintf("%s@%d", r.Artifact, r.Version) }

func dataRemoveCommand(a *clibase.App) *cobra.Command {
	o := &dataRemoveFlags{}
	cmd := &cobra.Command{
		Use:   "rm NAME[:TAG|@VERSION]",
		Short: "Delete artifact versions or whole artifacts",
		Long: `Delete an artifact version, its tags, and its files on the nodes. Use --all to delete the artifact
with all its versions. You cannot delete a version that is pinned or that is an input of an unfinished
job. On a terminal, the command asks before it deletes another user's data.

To clean up, replace NAME with --match, --older-than or both. The command then selects among the
versions that you created, and on a terminal it asks first. It keeps the versions that are pinned or in
use. It also keeps tagged versions, unless you add --all.

The output of a job array is selected and kept as a whole. Only NAME@VERSION deletes a single index.`,
		Example: "  llmos data rm llama@3\n  llmos data rm --all llama\n  llmos data rm --match 'sweep-*' --older-than 30d --dry-run",
		Args: func(cmd *cobra.Command, args []string) error {
			if o.selects() {
				return clibase.RequireArgCount(0, 0, "no artifact argument when --match or --older-than is set")(cmd, args)
			}
			return clibase.RequireArgCount(1, 1, "one artifact")(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := o.validate(cmd); err != nil {
				return err
			}
			if o.selects() {
				return a.WithUntimedSession(cmd, &o.conn, func(ctx context.Context, s *clibase.Session) error {
					return removeSelectedVersions(ctx, a, s, o)
				})
			}
			ref, err := o.parseArgument(args[0])
			if err != nil {
				return err
			}
			return a.WithUntimedSession(cmd, &o.conn, func(ctx context.Context, s *clibase.Session) error {
				return removeNamedArtifact(ctx, a, s, o, ref)
			})
		},
	}
	o.addFlags(cmd)
	f := cmd.Flags()
	f.BoolVar(&o.all, "all", false, "delete the artifact and all its versions; with --match or --older-than, also delete tagged versions")
	f.StringVar(&o.match, "match", "", "delete your versions of the artifacts whose names match `PATTERN`, in which * does not match /")
	f.StringVar(&o.olderThan.Text, "older-than", "", "delete your versions that were created more than `DURATION` ago, such as 30d or 12h")
	f.StringVar(&o.user, "user", "", "with --match or --older-than, delete the versions of `USER` instead of your own")
	f.BoolVar(&o.internal, "internal", false, "with --match or --older-than, also select what llmos stores for jobs, such as code")
	f.BoolVar(&o.dryRun, "dry-run", false, "print the versions without deleting them")
	f.BoolVarP(&o.yes, "yes", "y", false, "do not ask for confirmation")
	return cmd
}

func (f *dataRemoveFlags) selects() bool { return f.match != "" || f.olderThan.Text != "" }

func (f *dataRemoveFlags) validate(cmd *cobra.Command) error {
	if err := f.olderThan.Parse(cmd); err != nil {
		return err
	}
	if _, err := path.Match(f.match, ""); err != nil || f.match == "" && cmd.Flags().Changed("match") {
		return clibase.InvalidInputf("invalid pattern %q for --match", f.match).
			Hint("use a name with the wildcards *, ? or [a-z], such as 'sweep-*'")
	}
	if f.user == "" && cmd.Flags().Changed("user") {
		return clibase.InvalidInputf("--user is empty").Hint("specify a user, or omit --user to delete your own versions")
	}
	if !f.selects() {
		return cmdutil.RejectFlags(cmd.Flags(), "with an artifact argument", "remove the flag", "user", "internal")
	}
	return nil
}

func (f *dataRemoveFlags) parseArgument(arg string) (*pb.ArtifactRef, error) {
	ref, err := parseArtifactArg(arg)
	if err != nil {
		return nil, err
	}
	if !f.all && ref.Tag == "" && ref.Version == 0 && len(ref.ManifestSha256) == 0 {
		return nil, clibase.InvalidInputf("no version of artifact %s was specified", arg).
			Hint("add --all to delete all versions, or run: llmos data rm %s@VERSION", arg)
	}
	return ref, nil
}

func (f *dataRemoveFlags) remove(ctx context.Context, s *clibase.Session, ref *pb.ArtifactRef,
	all bool) (*pb.RemoveArtifactResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, f.conn.Timeout)
	defer cancel()
	return s.RemoveArtifact(ctx, &pb.RemoveArtifactRequest{Artifact: ref, All: all, AsQueue: f.asQueue})
}

func removeNamedArtifact(ctx context.Context, a *clibase.App, s *clibase.Session, f *dataRemoveFlags, ref *pb.ArtifactRef) error {
	if f.dryRun {
		return previewNamedArtifact(ctx, a, s, f, ref)
	}
	if !f.yes && clibase.CanPrompt(a.In, a.ErrTTY) {
		cost, err := describeOthersData(ctx, a, s, f, ref)
		if err != nil {
			return err
		}
		if cost != "" && !clibase.PromptToContinue(a.In, a.MessageErrOut(), cost) {
			return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "nothing was deleted from artifact %s", ref.Name)
		}
	}
	resp, err := f.remove(ctx, s, ref, f.all)
	if err != nil {
		return err
	}
	return a.PrintResult(&f.output, resp, func() {
		if f.all {
			a.Printf("deleted artifact %s and all its versions\n", ref.Name)
			return
		}
		a.Printf("deleted %s\n", describeRecord(ref.Name, resp.Version, resp.ArrayJobId))
	})
}

// findNamedVersions returns an artifact with only the versions that ref and --all select.
func (f *dataRemoveFlags) findNamedVersions(ctx context.Context, s *clibase.Session, ref *pb.ArtifactRef) (*pb.ArtifactView, error) {
	list, err := s.ListArtifacts(ctx, &pb.ListArtifactsRequest{Name: ref.Name, AsQueue: f.asQueue, ReportUse: true})
	if err != nil {
		return nil, err
	}
	if len(list.Artifacts) == 0 {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no artifact %q", ref.Name).
			Hint("to list the artifacts, run: llmos data ls")
	}
	view := list.Artifacts[0]
	if f.all {
		return view, nil
	}
	named := FindArtifactVersion(view, ref) // versions with equal content resolve to the newest
	if named == nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "artifact %s has no such version", ref.Name).
			Hint("to list the versions, run: llmos data ls %s", ref.Name)
	}
	view.Versions = slices.DeleteFunc(view.Versions, func(v *pb.ArtifactVersion) bool {
		isOfOutput := arrayoutput.IsNamedBy(ref, named) && arrayoutput.ID(v) == arrayoutput.ID(named)
		return v != named && !isOfOutput
	})
	return view, nil
}

// describeOthersData returns the text of the prompt if another user owns the artifact or created one of
// the selected versions. Otherwise it returns "".
func describeOthersData(ctx context.Context, a *clibase.App, s *clibase.Session, f *dataRemoveFlags, ref *pb.ArtifactRef) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, f.conn.Timeout)
	defer cancel()
	view, err := f.findNamedVersions(ctx, s, ref)
	if err != nil {
		return "", err
	}
	caller, err := a.CallerID(ctx, s)
	if err != nil {
		return "", err
	}
	users := []string{view.Artifact.Owner}
	for _, v := range view.Versions {
		users = append(users, v.User)
	}
	users = slices.DeleteFunc(users, func(id string) bool { return id == caller || id == "" })
	if len(users) == 0 {
		return "", nil
	}
	slices.Sort(users)
	users = slices.Compact(users)
	var names []*string
	for i := range users {
		names = append(names, &users[i])
	}
	clibase.ReplaceUserIDs(ctx, s, names, func(name *string) *string { return name })
	what := fmt.Sprintf("%s@%d", ref.Name, view.Versions[0].Version)
	if f.all {
		what = "all versions of artifact " + ref.Name
	} else if len(view.Versions) > 1 {
		what = describeRecord(ref.Name, 0, arrayoutput.ID(view.Versions[0]))
	}
	return fmt.Sprintf("This deletes %s, with data that belongs to %s", what, clibase.SummarizeNames(users)), nil
}

// previewNamedArtifact implements --dry-run for an artifact argument.
func previewNamedArtifact(ctx context.Context, a *clibase.App, s *clibase.Session, f *dataRemoveFlags, ref *pb.ArtifactRef) error {
	ctx, cancel := context.WithTimeout(ctx, f.conn.Timeout)
	defer cancel()
	view, err := f.findNamedVersions(ctx, s, ref)
	if err != nil {
		return err
	}
	var removals []*versionRemoval
	for _, v := range view.Versions {
		removal := newVersionRemoval(view, v)
		if removal.Kept != "" {
			return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s cannot be deleted: %s", removal, removal.Kept).
				Hint("unpin the version with llmos data unpin, or wait until the job has finished")
		}
		removals = append(removals, removal)
	}
	return printVersionRemovals(a, f, removals)
}

func newVersionRemoval(view *pb.ArtifactView, v *pb.ArtifactVersion) *versionRemoval {
	removal := &versionRemoval{Artifact: v.Artifact, Version: v.Version, SizeBytes: v.SizeBytes}
	if v.Pin != nil {
		removal.Kept = "the version is pinned"
	} else if slices.Contains(view.VersionsInUse, v.Version) {
		removal.Kept = "an unfinished job uses the version"
	}
	return removal
}

// matchesName reports whether --match selects an artifact.
func (f *dataRemoveFlags) matchesName(name string) bool {
	pattern := strings.TrimPrefix(f.match, jobspec.ArtifactScheme)
	matches, _ := path.Match(pattern, name) // validate has checked the pattern
	return matches || pattern == ""
}

// selectVersions returns the versions that --match, --older-than and --user select, oldest version first.
func selectVersions(ctx context.Context, a *clibase.App, s *clibase.Session, f *dataRemoveFlags) (removals []*versionRemoval, err error) {
	ctx, cancel := context.WithTimeout(ctx, f.conn.Timeout)
	defer cancel()
	list, err := s.ListArtifacts(ctx, &pb.ListArtifactsRequest{AsQueue: f.asQueue, ReportUse: true, Internal: f.internal})
	if err != nil {
		return nil, err
	}
	owner := f.user
	var versions []*pb.ArtifactVersion
	for _, view := range list.Artifacts {
		versions = append(versions, view.Versions...)
	}
	isOwned := func(v *pb.ArtifactVersion) bool { return v.User == owner }
	if owner == "" {
		if owner, err = a.CallerID(ctx, s); err != nil {
			return nil, err
		}
	} else if !slices.ContainsFunc(versions, isOwned) { // --user is a name
		clibase.ReplaceUserIDs(ctx, s, versions, func(v *pb.ArtifactVersion) *string { return &v.User })
	}
	isExcluded := func(v *pb.ArtifactVersion) bool {
		return !isOwned(v) || !f.olderThan.Accepts(a.SinceUnixMilli(v.CreatedMs))
	}
	for _, view := range list.Artifacts {
		if !f.matchesName(view.Artifact.Name) {
			continue
		}
		slices.Reverse(view.Versions)
		for _, record := range arrayoutput.Records(view.Versions) {
			if !slices.ContainsFunc(record, isExcluded) {
				removals = append(removals, f.newRecordRemovals(view, record)...)
			}
		}
	}
	return removals, nil
}

// newRecordRemovals returns the removals of a record's versions. A reason to keep one version keeps all.
func (f *dataRemoveFlags) newRecordRemovals(view *pb.ArtifactView, record []*pb.ArtifactVersion) (removals []*versionRemoval) {
	kept := ""
	for _, v := range record {
		removal := newVersionRemoval(view, v)
		kept = cmp.Or(kept, removal.Kept)
		tag := slices.IndexFunc(view.Artifact.Tags, func(t *pb.ArtifactTag) bool { return t.Version == v.Version })
		if tag >= 0 && !f.all {
			kept = cmp.Or(kept, "the version has the tag "+view.Artifact.Tags[tag].Name)
		}
		removals = append(removals, removal)
	}
	for _, removal := range removals {
		removal.Kept = kept
	}
	return removals
}

// removeSelectedVersions deletes a selection. It continues after a version that the servers reject, because
// the user cannot exclude that version from the selection.
func removeSelectedVersions(ctx context.Context, a *clibase.App, s *clibase.Session, f *dataRemoveFlags) error {
	removals, err := selectVersions(ctx, a, s, f)
	if err != nil {
		return err
	}
	if len(removals) == 0 {
		a.Eprintf("no artifact versions match the selection; to list the owners, run: llmos data du\n")
	}
	var deletable []*versionRemoval
	var names []string
	for _, removal := range removals {
		if removal.Kept == "" {
			deletable = append(deletable, removal)
			names = append(names, removal.String())
		}
	}
	if f.dryRun || len(deletable) == 0 {
		return printVersionRemovals(a, f, removals)
	}
	if !a.ConfirmDeletion(f.yes, "This deletes "+clibase.SummarizeNames(names)) {
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "no versions were deleted")
	}
	var last *pb.Fault
	failed := 0
	isUnavailable := false
	for _, removal := range deletable {
		if !isUnavailable {
			_, err := f.remove(ctx, s, &pb.ArtifactRef{Name: removal.Artifact, Version: removal.Version}, false)
			if err == nil {
				continue
			}
			last = fault.From(err).Fault
			isUnavailable = ctx.Err() != nil || clibase.ExitCodeByKind[last.Kind] == clibase.ExitUnavailable
		}
		removal.Kept = last.Message
		failed++
	}
	if err := printVersionRemovals(a, f, removals); err != nil || failed == 0 {
		return err
	}
	return fault.New(last.Kind, "cannot delete %d of the %d selected versions", failed, len(deletable)).Hint("%s", last.Hint)
}

func printVersionRemovals(a *clibase.App, f *dataRemoveFlags, removals []*versionRemoval) error {
	if f.output.JSON {
		return a.PrintJSONValue(map[string][]*versionRemoval{"versions": append([]*versionRemoval{}, removals...)})
	}
	for _, removal := range removals {
		if removal.Kept != "" {
			a.Printf("kept %s: %s\n", removal.String(), removal.Kept)
		} else {
			a.Printf("%s %s (%s)\n", clibase.DeletedVerb(f.dryRun), removal.String(), humanize.Bytes(removal.SizeBytes))
		}
	}
	return nil
}
