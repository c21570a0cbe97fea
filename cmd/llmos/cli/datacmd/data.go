package datacmd

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/proto/util/humanize"
	"llmos/server/jobspec"
	"llmos/transport/clienttransfer"
)

const dataLong = `Manage artifacts. An artifact is a named, versioned file or directory that the cluster stores, such
as a model or a dataset. Every push creates a new, immutable version.

Refer to a version in one of these ways:
  NAME              the latest version
  NAME:TAG          the version that has the tag
  NAME@7            version number 7
  NAME@sha256:HASH  the version that has the content hash

The indices of a job array publish one output. Its name and its tags select all indices, and NAME@7 reads
one index. A tag, a pin and a number of copies always apply to the whole output.

A job file declares the artifacts that the job reads and creates:
  inputs: [llama:v3, {artifact: corpus, shard: by-rank}]   # in $LLMOS_INPUTS/llama and $LLMOS_INPUTS/corpus
  outputs: [{path: out, artifact: my-model}]

An artifact belongs to a queue. Only jobs in that queue and its child queues can use the artifact,
unless you share it.`

// DataCommand returns the command llmos data.
func DataCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{
		Use: "data", Short: "Manage artifacts (versioned models and datasets)", Long: dataLong,
		Args: clibase.RequireArgCount(0, 0,
			"one of the subcommands push, pull, ls, tag, pin, unpin, share, rm, du, quarantine or adopt"),
		Example: "  llmos data push ./llama llama:v3\n  llmos data ls\n  llmos data pull my-model",
		RunE:    func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	pull := pullSpelling(a, artifactSource, "an artifact", "NAME[:TAG|@VERSION]", "as-queue", "llmos data pull llama:v3 /models")
	cmd.AddCommand(dataPushCommand(a), pull, dataListCommand(a), dataTagCommand(a), dataPinCommand(a), dataUnpinCommand(a),
		dataShareCommand(a), dataRemoveCommand(a), dataUsageCommand(a), dataQuarantineCommand(a), dataAdoptCommand(a))
	return cmd
}

// dataFlags holds the flags that most subcommands of `llmos data` share.
type dataFlags struct {
	conn    clibase.ConnectionFlags
	output  clibase.OutputFormat
	asQueue string // selects the queue whose artifacts the command can access
}

func (f *dataFlags) addFlags(cmd *cobra.Command) {
	f.conn.AddFlags(cmd)
	f.output.AddFlag(cmd)
	cmd.Flags().StringVar(&f.asQueue, "as-queue", "", "access artifacts with the permissions of jobs in `QUEUE` "+
		"(default: the queue named \"default\", or a queue in which you have the permission)")
	clibase.BindFlagToEnv(cmd.Flags(), "as-queue", "LLMOS_QUEUE")
}

func dataListCommand(a *clibase.App) *cobra.Command {
	var f dataFlags
	var internal bool
	cmd := &cobra.Command{
		Use: "ls [NAME]", Short: "List artifacts, or the versions of an artifact",
		Args: clibase.RequireArgCount(0, 1, "at most one artifact name"),
		Long: `List the artifacts that users have made and that you can access. With NAME, list the versions of that
artifact, newest first.`,
		Example: "  llmos data ls\n  llmos data ls llama",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.WithSession(cmd, &f.conn, func(ctx context.Context, s *clibase.Session) error {
				name := strings.TrimPrefix(strings.Join(args, ""), jobspec.ArtifactScheme)
				list, err := listAllPages(ctx, s, &pb.ListArtifactsRequest{Name: name, AsQueue: f.asQueue, Internal: internal})
				if err != nil {
					return err
				}
				if f.output.JSON || name == "" {
					return a.PrintResult(&f.output, list, func() { showArtifacts(a, list, internal) })
				}
				clibase.ReplaceUserIDs(ctx, s, list.Artifacts[0].Versions, func(v *pb.ArtifactVersion) *string { return &v.User })
				a.PrintTable(artifactVersionTable(a, list.Artifacts[0], clibase.FetchNodeNames(ctx, s)))
				return nil
			})
		},
	}
	f.addFlags(cmd)
	cmd.Flags().BoolVar(&internal, "internal", false, "also list what llmos stores for jobs: code, environments, written files and weights")
	return cmd
}

// describeRecord names the version that a request has changed, or the array's output if array is set.
func describeRecord(name string, version uint64, array string) string {
	if array != "" {
		return fmt.Sprintf("%s (all indices of job array %s)", name, clibase.SanitizeLine(array))
	}
	return fmt.Sprintf("%s@%d", name, version)
}

// change applies a metadata change to the named artifact version and prints the version
// followed by done.
func (f *dataFlags) change(a *clibase.App, cmd *cobra.Command, change *pb.ChangeArtifact, name, done string) error {
	ref, err := parseArtifactArg(name)
	if err != nil {
		return err
	}
	change.Artifact = ref
	change.AsQueue = f.asQueue
	return a.WithSession(cmd, &f.conn, func(ctx context.Context, s *clibase.Session) error {
		resp, err := s.ChangeArtifact(ctx, &pb.ChangeArtifactRequest{Change: change})
		if err != nil {
			return err
		}
		return a.PrintResult(&f.output, resp, func() { a.Printf("%s %s\n", describeRecord(ref.Name, resp.Version, resp.ArrayJobId), done) })
	})
}

func dataTagCommand(a *clibase.App) *cobra.Command {
	var f dataFlags
	var drop bool
	cmd := &cobra.Command{
		Use: "tag NAME[:TAG|@VERSION] TAG...", Short: "Add or remove tags on an artifact version", Args: clibase.RequireArgCount(2, -1, "an artifact and at least one tag"),
		Long: `Add tags to an artifact version. If another version of the artifact has the same tag, the tag moves
to the version that you name. Use --drop to remove tags.`,
		Example: "  llmos data tag llama@7 prod\n  llmos data tag --drop llama old",
		RunE: func(cmd *cobra.Command, args []string) error {
			change, done := &pb.ChangeArtifact{Tags: args[1:]}, "is now tagged "+humanize.JoinWithAnd(args[1:])
			if drop {
				change.Tags, change.DropTags, done = nil, args[1:],
					"and all other versions are no longer tagged "+humanize.JoinWithAnd(args[1:])
			}
			return f.change(a, cmd, change, args[0], done)
		},
	}
	f.addFlags(cmd)
	cmd.Flags().BoolVar(&drop, "drop", false, "remove the tags instead of adding them")
	return cmd
}

func dataPinCommand(a *clibase.App) *cobra.Command {
	var f dataFlags
	var copies int32
	var reason string
	cmd := &cobra.Command{
		Use: "pin NAME[:TAG|@VERSION]", Short: "Protect an artifact version from deletion",
		Args: clibase.RequireArgCount(1, 1, "one artifact"),
		Long: `Pin an artifact version. No user can delete a pinned version until you run "llmos data unpin". Use
--copies to set how many nodes store the version.`,
		Example: "  llmos data pin llama:v3 --copies 3 --reason \"in production\"",
		RunE: func(cmd *cobra.Command, args []string) error {
			change := &pb.ChangeArtifact{Pin: &pb.ArtifactPin{Reason: reason}, Copies: copies}
			return f.change(a, cmd, change, args[0], "is now pinned")
		},
	}
	f.addFlags(cmd)
	cmd.Flags().Int32Var(&copies, "copies", 0, "store the artifact version on `N` nodes (default: 2)")
	cmd.Flags().StringVar(&reason, "reason", "", "record `TEXT` as the reason for the pin, for users who try to delete the version")
	return cmd
}

func dataUnpinCommand(a *clibase.App) *cobra.Command {
	var f dataFlags
	cmd := &cobra.Command{
		Use: "unpin NAME[:TAG|@VERSION]", Short: "Allow a pinned artifact version to be deleted",
		Args:    clibase.RequireArgCount(1, 1, "one artifact"),
		Example: "  llmos data unpin llama:v3",
		RunE: func(cmd *cobra.Command, args []string) error {
			return f.change(a, cmd, &pb.ChangeArtifact{Unpin: true}, args[0], "is now unpinned and can be deleted")
		},
	}
	f.addFlags(cmd)
	return cmd
}

func dataShareCommand(a *clibase.App) *cobra.Command {
	var f dataFlags
	var queue string
	cmd := &cobra.Command{
		Use: "share NAME", Short: "Set which queue's jobs can use an artifact", Args: clibase.RequireArgCount(1, 1, "one artifact"),
		Long: `Set which jobs can use an artifact. With --queue, only jobs in that queue and its child queues can
use the artifact. Without --queue, all jobs can use the artifact. The sharing setting applies to all
versions of the artifact.`,
		Example: "  llmos data share my-model\n  llmos data share my-model --queue vision",
		RunE: func(cmd *cobra.Command, args []string) error {
			done := "and all other versions are now available to all jobs"
			if queue == "/" {
				queue = ""
			}
			if queue != "" {
				done = "and all other versions are now restricted to jobs in queue " + queue
			}
			return f.change(a, cmd, &pb.ChangeArtifact{Scope: &pb.ArtifactScope{Queue: queue}}, args[0], done)
		},
	}
	f.addFlags(cmd)
	cmd.Flags().StringVar(&queue, "queue", "", "restrict the artifact to jobs in `QUEUE` and its child queues (default: allow all jobs)")
	return cmd
}

func dataUsageCommand(a *clibase.App) *cobra.Command {
	var f dataFlags
	cmd := &cobra.Command{
		Use: "du", Short: "Show the disk usage of artifacts and volumes", Args: clibase.RequireArgCount(0, 0, "no arguments"),
		Long: `Show the disk usage of the artifacts that you can access, by artifact and by node. If you can
see volumes, also show their usage by queue.

Identical files are stored and counted once. Files that belong to a single artifact count as that
artifact's own usage. Files that several artifacts contain count as shared usage.

Checkpoints and the rounds of jobs that train across sites belong to their jobs, and are not counted.
To see the size of a job's rounds, run llmos why JOB.`,
		Example: "  llmos data du",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.WithSession(cmd, &f.conn, func(ctx context.Context, s *clibase.Session) error {
				list, err := s.ListArtifacts(ctx, &pb.ListArtifactsRequest{AsQueue: f.asQueue, Internal: true})
				if err != nil {
					return err
				}
				// The audit log records each read of written files as a download.
				isWritten := func(v *pb.ArtifactView) bool { return v.Artifact.GetPurpose().GetKind() == stored.WrittenFiles }
				list.Artifacts = slices.DeleteFunc(list.Artifacts, isWritten)
				nodes, err := s.ListNodes(ctx, &pb.ListNodesRequest{Detail: true})
				if err != nil {
					return err
				}
				slices.SortFunc(nodes.Nodes, func(x, y *pb.NodeView) int { return strings.Compare(x.GetNode().GetName(), y.GetNode().GetName()) })
				clibase.ReplaceUserIDs(ctx, s, list.Artifacts, func(v *pb.ArtifactView) *string { return &v.Artifact.Owner })
				used := computeDiskUsage(ctx, list.Artifacts, func(ctx context.Context, v *pb.ArtifactVersion) ([]clienttransfer.FileFingerprint, error) {
					exact := &pb.ArtifactRef{Name: v.Artifact, Version: v.Version, ManifestSha256: v.ManifestSha256}
					req := &pb.ReadContentRequest{Artifact: exact, AsQueue: f.asQueue, Index: list.Index, Files: true}
					return clienttransfer.FetchFingerprints(ctx, s.ClusterServiceClient, req)
				})
				if used.Volumes, err = fetchVolumeUsage(ctx, s); err != nil {
					return err
				}
				if f.output.JSON {
					return a.PrintJSONValue(used)
				}
				showDataUsage(a, used, nodes)
				showVolumeUsage(a, used.Volumes)
				return nil
			})
		},
	}
	f.addFlags(cmd)
	return cmd
}
