package datacmd

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/dirtree"
	"llmos/transport/extstore"
)

// This file implements `llmos pull`, and its spellings for one kind of source.

// sourceKind is a kind of source, such as an artifact.
type sourceKind struct {
	name  string   // also the scheme of the explicit form
	flags []string // besides those of all kinds
	// find returns a NOT_FOUND fault unless the cluster has a source of this kind with the name.
	find func(p *pull, ctx context.Context, name string) error
	pull func(p *pull, ctx context.Context, ref string) error
	// storeQuery is nil if --store cannot read the kind.
	storeQuery func(p *pull, ref string) (extstore.Query, error)
}

var (
	// A job's files lack its code, so --delete would empty a project.
	jobSource        = &sourceKind{"job", []string{"rank", "attempt"}, (*pull).findJob, (*pull).pullJob, nil}
	volumeSource     = &sourceKind{"volume", []string{"delete", "queue", "version"}, (*pull).findVolume, (*pull).pullVolume, nil}
	checkpointSource = &sourceKind{
		"checkpoint", []string{"delete", "queue", "store", "tree"}, (*pull).findJob, (*pull).pullCheckpoint, (*pull).checkpointQuery,
	}
	artifactSource = &sourceKind{
		"artifact", []string{"delete", "queue", "store", "by-index"}, (*pull).findArtifact, (*pull).pullArtifact, (*pull).artifactQuery,
	}
	sourceKinds = []*sourceKind{jobSource, artifactSource, checkpointSource, volumeSource}
)

const sourceFormsHint = "use job://JOB, artifact://NAME[:TAG|@VERSION], checkpoint://JOB[@STEP] or volume://NAME[@VERSION]"

// pull holds the flags and the state of one download.
type pull struct {
	a       *clibase.App
	s       *clibase.Session // nil with --store
	runsCSV RunsCSVFunc
	dir     string // the argument DIR as an absolute path, or ""
	result  pullResult

	conn                         clibase.ConnectionFlags
	output                       clibase.OutputFormat
	force, delete, byIndex, tree bool
	queue, store                 string
	rank                         int32
	attempt, version             uint64
}

// pullResult is the JSON output of a download.
type pullResult struct {
	Kind    string   `json:"kind"`
	Path    string   `json:"path"` // the download, or the directory with all of Paths
	Paths   []string `json:"paths"`
	Volume  string   `json:"volume,omitempty"`
	Version *uint64  `json:"version,omitempty"` // of an artifact or a volume
}

// PullCommand returns the command llmos pull.
func PullCommand(a *clibase.App, runsCSV RunsCSVFunc) *cobra.Command {
	p := &pull{a: a, runsCSV: runsCSV}
	cmd := &cobra.Command{
		Use: "pull SOURCE [DIR]", Short: "Download a job's files, an artifact, a checkpoint or a volume",
		Args: clibase.RequireArgCount(1, 2, "a job, an artifact, a checkpoint or a volume, and an optional directory"),
		Long: `Download files to this machine. SOURCE has one of these forms:
  job://JOB                        the files that a job wrote into its working directory
  artifact://NAME[:TAG|@VERSION]   an artifact, such as the output of a job
  checkpoint://JOB[@STEP]          a checkpoint (default: the newest checkpoint on disk)
  volume://NAME[@VERSION]          a volume (default: the newest files)

You can omit the prefix if only one source has the name. The name of a job always selects the job's
files, and JOB@STEP selects a checkpoint.

The files of a job or a volume go into DIR, which defaults to the job's ID or the volume's name. An
artifact or a checkpoint keeps its own name inside DIR, which defaults to the current directory. A new
directory appears only after the download is complete. To resume a download, run the command again.
To update an existing copy, add --force, which downloads only the files that differ.

A job may still be running. If several attempts wrote a file, you get the latest version. For a sweep or
job array, each started job gets a subdirectory, and runs.csv lists their parameters and metrics. If the
jobs ran in a shared directory, the command writes only runs.csv. llmos keeps a job's files until a node
needs the space, so declare a lasting result as an output. Files above a size limit stay only on their
node, and "llmos why" reports them. The command fails if the download lacks files that the job wrote.

If a job array has published an artifact, you get the files of all indices. NAME@VERSION selects one index.

A checkpoint has the shards of all ranks. If each rank saved a checkpoint of its own, each rank's part
goes into a subdirectory such as rank-0.

While a task uses a volume, select a version. To list the versions, run "llmos volume ls NAME".

The command prints the downloaded paths. With -o json, the result has the fields kind, path and paths.
It also has version for an artifact or a volume, and volume for a volume.`,
		Example: "  llmos pull train\n  llmos pull --rank 1 train-1 results\n  llmos pull --force llama:v3 /models\n" +
			"  llmos pull train@1200\n  llmos pull --store s3://runs/llmos checkpoint://train\n  llmos pull volume://mlflow@3 old-mlflow",
	}
	kindFlags := p.addFlags(cmd)
	cmd.Flags().AddFlagSet(kindFlags)
	cmd.Flags().SetNormalizeFunc(func(_ *pflag.FlagSet, name string) pflag.NormalizedName {
		if name == "as-queue" { // the servers' hints about artifacts name the flag of llmos data
			name = "queue"
		}
		return pflag.NormalizedName(name)
	})
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return p.run(cmd.Context(), args[1:], func(ctx context.Context) (*sourceKind, string, error) {
			kind, ref, err := p.resolveSource(ctx, args[0])
			kindFlags.VisitAll(func(f *pflag.Flag) {
				if err == nil && f.Changed && !slices.Contains(kind.flags, f.Name) {
					err = clibase.InvalidInputf("--%s does not apply to %s://%s", f.Name, kind.name, ref).
						Hint("omit --%s, or name another source: %s", f.Name, sourceFormsHint)
				}
			})
			return kind, ref, err
		})
	}
	return cmd
}

// pullSpelling returns a command that is `llmos pull` for one kind. queueFlag is its name for --queue.
func pullSpelling(a *clibase.App, kind *sourceKind, noun, operand, queueFlag, example string) *cobra.Command {
	p := &pull{a: a}
	cmd := &cobra.Command{
		Use: "pull " + operand + " [DIR]", Short: "Download " + noun + " to this machine",
		Args:    clibase.RequireArgCount(1, 2, noun+" and an optional directory"),
		Long:    "Download " + noun + `. This command is a spelling of "llmos pull ` + kind.name + "://" + operand + `".`,
		Example: "  " + example,
	}
	kindFlags := p.addFlags(cmd)
	for _, name := range kind.flags {
		flag := kindFlags.Lookup(name)
		if name == "queue" {
			flag.Name = queueFlag
		}
		cmd.Flags().AddFlag(flag)
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return p.run(cmd.Context(), args[1:], func(context.Context) (*sourceKind, string, error) { return kind, args[0], nil })
	}
	return cmd
}

// addFlags adds the flags of all kinds to cmd, and returns the other flags.
func (p *pull) addFlags(cmd *cobra.Command) *pflag.FlagSet {
	p.conn.AddFlags(cmd)
	p.output.AddFlag(cmd)
	cmd.Flags().BoolVar(&p.force, "force", false, "update an existing local copy by overwriting the files that differ")
	f := pflag.NewFlagSet("", pflag.ContinueOnError)
	f.BoolVar(&p.delete, "delete", false, "with --force, delete the local files that the artifact, checkpoint or volume lacks")
	f.StringVar(&p.store, "store", "", storeFlagUsage)
	f.StringVar(&p.queue, "queue", "",
		"look up an artifact, a volume or the contents of a store in `QUEUE` (default for an artifact: $LLMOS_QUEUE)")
	f.Int32Var(&p.rank, "rank", 0, "download the files that rank `N` of a job wrote (default: 0)")
	f.Uint64Var(&p.attempt, "attempt", 0, "download only the files that attempt `N` of a job wrote (default: all attempts)")
	f.BoolVar(&p.byIndex, "by-index", false, "download the artifact of a job array with a directory for each index")
	f.BoolVar(&p.tree, "tree", false, "download the whole checkpoint.path as it was after the save, with earlier saves and pointer files")
	f.Uint64Var(&p.version, "version", 0, "download the stored version `N` of a volume (default: the newest files)")
	return f
}

// run downloads the source that resolve returns. dirArg is empty, or has the argument DIR.
func (p *pull) run(ctx context.Context, dirArg []string, resolve func(context.Context) (*sourceKind, string, error)) (err error) {
	if p.delete && !p.force {
		return clibase.InvalidInputf("--delete cannot be used without --force").Hint("add --force to update an existing local copy")
	}
	if len(dirArg) > 0 {
		if p.dir, err = p.resolveDir(dirArg[0]); err != nil {
			return err
		}
	}
	if p.store == "" {
		if p.s, err = p.a.OpenSession(ctx, &p.conn); err != nil {
			return err
		}
		defer p.s.SaveAndClose()
		defer func() { err = p.s.DiagnoseError(err) }()
	}
	kind, ref, err := resolve(ctx)
	if err != nil {
		return err
	}
	if p.store == "" {
		err = kind.pull(p, ctx, ref)
	} else {
		err = p.pullFromStore(ctx, kind, ref)
	}
	if err != nil || !p.output.JSON {
		return err
	}
	p.result.Kind = kind.name
	p.result.Path = cmp.Or(p.result.Path, p.result.Paths[0])
	return p.a.PrintJSONValue(p.result)
}

// resolveSource returns the kind of the argument SOURCE, and the argument without a scheme.
func (p *pull) resolveSource(ctx context.Context, source string) (*sourceKind, string, error) {
	if scheme, ref, isExplicit := strings.Cut(source, "://"); isExplicit {
		i := slices.IndexFunc(sourceKinds, func(k *sourceKind) bool { return k.name == scheme })
		if i < 0 {
			return nil, "", clibase.InvalidInputf("cannot pull from %s", fault.Quoted(scheme+"://")).Hint(sourceFormsHint)
		}
		return sourceKinds[i], ref, nil
	}
	name, _, isNumbered := strings.Cut(source, "@")
	name, _, isTagged := strings.Cut(name, ":")
	candidates := []*sourceKind{jobSource, artifactSource, volumeSource}
	switch {
	case name == "":
		return nil, "", clibase.InvalidInputf("the source has no name").Hint(sourceFormsHint)
	case isTagged:
		return artifactSource, source, nil
	case p.store != "":
		candidates = []*sourceKind{artifactSource, checkpointSource}
	case isNumbered:
		candidates[0] = checkpointSource
	}
	var found *sourceKind
	var forms, names []string
	var denial error
	for _, kind := range candidates {
		names = append(names, kind.name)
		switch err := p.find(ctx, kind, name); fault.Kind(err) {
		case pb.ErrorKind_ERROR_KIND_NOT_FOUND, pb.ErrorKind_ERROR_KIND_LIMIT: // LIMIT: the name is too long for this kind
		case pb.ErrorKind_ERROR_KIND_DENIED:
			denial = cmp.Or(denial, err)
		case pb.ErrorKind_ERROR_KIND_UNSPECIFIED:
			if kind == jobSource {
				return kind, source, nil
			}
			found = kind
			forms = append(forms, kind.name+"://"+source)
		default:
			return nil, "", err
		}
	}
	switch len(forms) {
	case 0:
		if denial != nil {
			return nil, "", denial
		}
		list := strings.Join(names[:len(names)-1], ", ") + " or " + names[len(names)-1]
		return nil, "", fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no %s %s", list, fault.Quoted(source)).
			Hint("%s; to list the names, run llmos ps --all, llmos data ls or llmos volume ls", sourceFormsHint)
	case 1:
		return found, source, nil
	}
	return nil, "", clibase.InvalidInputf("%s names several sources", fault.Quoted(source)).Hint("use %s", strings.Join(forms, " or "))
}

// find is like sourceKind.find, and searches the store if there is one.
func (p *pull) find(ctx context.Context, kind *sourceKind, name string) error {
	if p.store != "" {
		_, _, err := p.findInStore(ctx, kind, name)
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, p.conn.Timeout)
	defer cancel()
	return kind.find(p, ctx, name)
}

// resolveDir returns dir as a clean absolute path. As for the kernel, ".." after a symbolic link is the parent of the target.
func (p *pull) resolveDir(dir string) (string, error) {
	if dir == "" {
		return "", clibase.InvalidInputf("the name of the directory is empty").Hint("name a directory, or omit the argument")
	}
	path, err := p.a.AbsPath(dir)
	if err != nil {
		return "", err
	}
	if at := strings.LastIndex(filepath.ToSlash(path)+"/", "/../"); at >= 0 {
		end := at + len("/..")
		parent, err := filepath.EvalSymlinks(path[:end])
		if err != nil {
			return "", clibase.InvalidInputf("cannot resolve the directory: %w", err).Hint("name the directory without ..")
		}
		path = parent + path[end:]
	}
	return filepath.Clean(path), nil
}

// selectDir returns the argument DIR, or else the absolute path of defaultDir.
func (p *pull) selectDir(defaultDir string) (dir string, err error) {
	dir = p.dir
	if dir == "" {
		dir, err = p.resolveDir(defaultDir)
	}
	if info, statErr := os.Stat(dir); statErr == nil && !info.IsDir() {
		return "", fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s is not a directory", dir).Hint("name another directory")
	}
	return dir, err
}

// checkFree returns an error if a download to dest needs --force.
func (p *pull) checkFree(dest string) error {
	if _, err := os.Lstat(dest); err != nil || p.force {
		return nil
	}
	entries, err := os.ReadDir(dest)
	problem := "already exists"
	if err == nil {
		// An interrupted download into an empty directory leaves a temporary name there.
		if !slices.ContainsFunc(entries, func(e os.DirEntry) bool { return !dirtree.IsTemporaryName(e.Name()) }) {
			return nil
		}
		problem += " and is not empty"
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s %s", dest, problem).
		Hint("add --force to overwrite the files that differ, or name another directory")
}

// downloadNamed downloads a tree under its own name into subdir of DIR.
func (p *pull) downloadNamed(ctx context.Context, tree *dirtree.Tree, subdir string, isComplete bool) error {
	if !filepath.IsLocal(tree.Name) || filepath.Base(tree.Name) != tree.Name || tree.Name == "." {
		return clibase.InvalidInputf("the name %q is not valid on this machine", tree.Name)
	}
	dir, err := p.selectDir(".")
	if err != nil {
		return err
	}
	if subdir != "" {
		p.result.Path = dir
	}
	return p.download(ctx, tree, filepath.Join(dir, subdir, tree.Name), isComplete)
}

// download creates or updates dest, and reports the path. --delete has no effect on an incomplete tree, because dest may
// have the only copy of the missing files.
func (p *pull) download(ctx context.Context, tree *dirtree.Tree, dest string, isComplete bool) error {
	if err := p.checkFree(dest); err != nil {
		return err
	}
	if err := Download(ctx, p.a, tree, dest, p.delete && isComplete); err != nil {
		return err
	}
	p.report(dest)
	return nil
}

// report adds a complete file or directory to the result.
func (p *pull) report(path string) {
	p.result.Paths = append(p.result.Paths, path)
	if !p.output.JSON {
		p.a.PrintData("%s\n", path)
	}
}
