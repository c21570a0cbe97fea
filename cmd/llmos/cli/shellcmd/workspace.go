package shellcmd

import (
	"cmp"
	"context"
	"slices"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/datacmd"
	"llmos/cmd/llmos/cli/execcmd"
	"llmos/cmd/llmos/cli/jobsubmit"
	"llmos/cmd/llmos/cli/runcmd"
	"llmos/cmd/llmos/cmdutil"
	"llmos/cmd/llmos/submit"
	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/humanize"
	"llmos/server/jobspec"
)

// This file implements `llmos workspace`, which runs a shell whose home directory is a personal volume.

// workspaceFlags holds the flags of `llmos workspace`.
type workspaceFlags struct {
	shellFlags
	size string
}

// flagsWithoutUseInWorkspace lists the job flags that the workspace's name and volume replace.
var flagsWithoutUseInWorkspace = []string{"name", "workdir", "code", "save", "tasks", "no-environment"}

// WorkspaceCommand returns the command llmos workspace.
func WorkspaceCommand(a *clibase.App) *cobra.Command {
	f := &workspaceFlags{}
	cmd := &cobra.Command{
		Use: "workspace NAME [-- COMMAND [ARGUMENT...]]", Short: "Open a shell whose files and packages outlive the job",
		Long: `Create or reopen a workspace, and open a shell in it. A workspace is a shell job whose home directory
is your personal volume NAME.

A new workspace gets a copy of the current directory with its git history, and the project's Python
environment. From then on, the workspace keeps its own files and packages, and can reopen on any
node. It also keeps its settings, such as --gpus, until you pass other values.

While the workspace runs, SSH reaches it at NAME.llmos; see "llmos ssh-config". To list, download or
delete workspaces, use "llmos volume".`,
		Example: "  llmos workspace dev --gpus 1\n  llmos workspace dev --gpus 0 -- git status\n  llmos workspace dev --keep -- true",
		Args: func(cmd *cobra.Command, args []string) error {
			if dash := cmd.ArgsLenAtDash(); dash != 1 && (dash >= 0 || len(args) != 1) {
				return clibase.InvalidInputf("%s requires one name, and -- before a command", cmd.CommandPath()).
					Hint("run: llmos workspace NAME -- COMMAND")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error { return runWorkspace(a, cmd, f, args[0], args[1:]) },
	}
	f.addFlags(cmd)
	cmd.Flags().StringVar(&f.size, "size", "100Gi", "limit the files of a new workspace to `SIZE`")
	f.run.Spec.AddInteractiveFlags(cmd.Flags())
	for _, name := range flagsWithoutUseInWorkspace {
		cmd.Flags().Lookup(name).Hidden = true
	}
	return cmd
}

func runWorkspace(a *clibase.App, cmd *cobra.Command, f *workspaceFlags, name string, command []string) error {
	if !taskconventions.IsValidVolumeName(name) {
		return clibase.InvalidInputf("invalid workspace name %s", fault.Quoted(name)).Hint(taskconventions.VolumeNameHint)
	}
	rejected := slices.Concat(flagsWithoutUseInWorkspace, jobsubmit.MultiJobFlags)
	if err := cmdutil.RejectFlags(cmd.Flags(), "with llmos workspace", "omit the flag, or use: llmos shell", rejected...); err != nil {
		return err
	}
	if err := f.checkIdleTimeout(); err != nil {
		return err
	}
	s, err := a.OpenSession(cmd.Context(), &f.run.Conn)
	if err != nil {
		return err
	}
	defer s.SaveAndClose()
	volume, job, err := findWorkspace(cmd.Context(), s, f, name)
	if err != nil {
		return s.DiagnoseError(err)
	}
	if job != nil {
		return joinWorkspace(a, cmd, s, job, command)
	}
	var spec *pb.JobSpec
	if volume.GetWorkspace() == nil {
		spec, err = createWorkspace(a, cmd, s, f, name, volume)
	} else {
		spec, err = specForExistingWorkspace(a, cmd, s, f, volume)
	}
	if err != nil {
		return s.DiagnoseError(err)
	}
	for {
		err := startShell(cmd.Context(), a, s, &f.shellFlags, spec, command)
		if volume.GetWorkspace() == nil || cmd.Flags().Changed("secret") || !dropMissingSecret(a, spec, err) {
			return err
		}
	}
}

// dropMissingSecret reports whether err rejects spec for a secret that no longer exists, and then removes
// that secret from spec. No flag can remove a secret from the settings of a workspace.
func dropMissingSecret(a *clibase.App, spec *pb.JobSpec, err error) bool {
	if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_FOUND {
		return false
	}
	role := spec.Roles[0]
	for i, use := range role.Secrets {
		if fault.From(err).Fault.Field == "roles[0].secrets."+use.Name {
			a.Eprintf("warning: the workspace opens without the secret %s, which no longer exists\n", use.Secret)
			role.Secrets = slices.Delete(role.Secrets, i, i+1)
			return true
		}
	}
	return false
}

// findWorkspace returns the volume of a workspace, and the workspace's pending or running job. Both can be nil.
func findWorkspace(ctx context.Context, s *clibase.Session, f *workspaceFlags, name string) (*pb.Volume, *pb.Job, error) {
	view, err := getWorkspaceVolume(ctx, s, f, name, cmp.Or(f.run.Spec.Schedule.Queue, s.ContextQueue()))
	if fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND {
		if f.run.Spec.Schedule.Queue != "" {
			return nil, nil, nil
		}
		view, err = findWorkspaceInAnyQueue(ctx, s, f, name)
	}
	if view == nil || err != nil {
		return nil, nil, err
	}
	d := view.Volume.Definition
	if !d.Personal {
		return nil, nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s is a shared volume of queue %s, not a workspace", name, d.Queue).
			Hint("choose another name, or mount the volume with: llmos shell --volume %s", name)
	}
	ctx, cancel := context.WithTimeout(ctx, f.run.Conn.Timeout)
	defer cancel()
	for _, ref := range []string{view.Volume.Writer.GetJobId(), name} { // a pending job is not the writer yet
		if ref == "" {
			continue
		}
		found, err := s.GetJob(ctx, &pb.GetJobRequest{JobId: ref}, client.DiscardNotices())
		if err != nil && fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_FOUND {
			return nil, nil, err
		}
		job := found.GetJob()
		isActive := job != nil && !client.Finished(job.State) && job.State != pb.JobState_JOB_STATE_STOPPING
		if isActive && runcmd.HomeVolumeOf(job.Spec).GetId() == d.Id && runcmd.IsInteractiveSpec(job.Spec) {
			return view.Volume, job, nil
		}
	}
	return view.Volume, nil, nil
}

// findWorkspaceInAnyQueue returns the volume of the user's only workspace with the given name, or nil.
func findWorkspaceInAnyQueue(ctx context.Context, s *clibase.Session, f *workspaceFlags, name string) (found *pb.VolumeView, err error) {
	listCtx, cancel := context.WithTimeout(ctx, f.run.Conn.Timeout)
	defer cancel()
	list, err := datacmd.ListAllVolumes(listCtx, s, "")
	if err != nil {
		return nil, err
	}
	for _, listed := range list.Volumes {
		d := listed.Volume.Definition
		if !d.Personal || d.Name != name {
			continue
		}
		view, err := getWorkspaceVolume(ctx, s, f, name, d.Queue)
		switch {
		case fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND: // another user owns the volume
			continue
		case err != nil:
			return nil, err
		case view.Volume.Definition.Id != d.Id || view.Volume.Workspace == nil:
			continue
		case found != nil:
			return nil, clibase.InvalidInputf("queues %s and %s both have your workspace %s", found.Volume.Definition.Queue, d.Queue, name).
				Hint("select the queue with --queue")
		}
		found = view
	}
	return found, nil
}

// joinWorkspace opens another shell in the job of a workspace. That shell's exit does not stop the job.
func joinWorkspace(a *clibase.App, cmd *cobra.Command, s *clibase.Session, job *pb.Job, command []string) error {
	flags := slices.DeleteFunc(append(jobsubmit.SpecFlagNames(), "idle", "size"), func(name string) bool { return name == "queue" })
	err := cmdutil.RejectFlags(cmd.Flags(), "while the workspace is open in job "+job.Id, "stop the job first: llmos stop "+job.Id,
		flags...)
	if err != nil {
		return err
	}
	if err := waitForShellJobStart(cmd.Context(), a, s, job.Id); err != nil {
		return err
	}
	a.Eprintf("the workspace is already open; to stop it, run: llmos stop %s\n", job.Id)
	return execcmd.ExecInTask(cmd.Context(), a, s, &pb.ExecStart{JobId: job.Id, Command: command}, true)
}

// specForExistingWorkspace returns the spec of the workspace's last job, modified by the flags.
func specForExistingWorkspace(a *clibase.App, cmd *cobra.Command, s *clibase.Session, f *workspaceFlags,
	v *pb.Volume) (*pb.JobSpec, error) {
	name := v.Definition.Name
	flags := cmd.Flags()
	err := cmdutil.RejectFlags(flags, "with an existing workspace, which keeps its code and packages",
		"install the packages in the workspace", jobsubmit.ProjectFlagNames...)
	if err != nil {
		return nil, err
	}
	if err := cmdutil.RejectFlags(flags, "with an existing workspace", "run: llmos volume resize "+name+" SIZE", "size"); err != nil {
		return nil, err
	}
	if v.UsedBytes > v.Definition.LimitBytes {
		a.Eprintf("warning: workspace %s uses %s and exceeds its size limit of %s; delete files, or run: llmos volume resize %[1]s SIZE\n",
			name, humanize.Bytes(v.UsedBytes), humanize.LimitBytes(v.Definition.LimitBytes))
	}
	spec := proto.CloneOf(v.Workspace)
	role := spec.Roles[0]
	role.Volumes[0].Name = name                                 // a restore can rename a volume
	if !runcmd.IsInteractiveSpec(spec) || len(role.Ports) > 0 { // a notebook or a batch job has used the volume as its home
		spec = &pb.JobSpec{Kind: pb.JobKind_JOB_KIND_BATCH, Queue: spec.Queue, Priority: jobspec.DefaultPriority, Roles: spec.Roles}
		spec.May = []string{jobspec.PermissionSubmit}
		role.Command = taskconventions.ShellCommand()
		role.Ports = nil
		role.IdleAfterMs = 0
	}
	spec.Name = ""
	spec.GenerateName = name
	spec.After = nil
	spec.DeadlineMs = 0
	spec.Hold = false
	if flags.Changed("idle") || role.IdleAfterMs == 0 {
		role.IdleAfterMs = f.idle.Milliseconds()
	}
	if err := dropMissingInputs(cmd.Context(), a, s, f, spec); err != nil {
		return nil, err
	}
	submit.RemoveGitLabels(spec)
	if err := runcmd.ApplyFlagsToRerunSpec(a, flags, &f.run.Spec, spec); err != nil {
		return nil, err
	}
	if runcmd.HomeVolumeOf(spec).GetName() != name {
		return nil, errHomeVolumeFlag(name)
	}
	if !flags.Changed("input") {
		return spec, nil
	}
	return spec, jobsubmit.NewJobPreparer(a, s, &f.run.Spec, f.run.Conn.Timeout).PrepareInputs(cmd.Context(), spec)
}

func errHomeVolumeFlag(name string) error {
	return clibase.InvalidInputf("--volume cannot change the home directory of workspace %s", name).
		Hint("use --volume only for other volumes")
}

// dropMissingInputs removes the inputs and volumes that no longer exist, so that the workspace can always
// open. It warns about each loss. The code and the environment are no loss if the workspace has its own copy.
func dropMissingInputs(ctx context.Context, a *clibase.App, s *clibase.Session, f *workspaceFlags, spec *pb.JobSpec) error {
	ctx, cancel := context.WithTimeout(ctx, f.run.Conn.Timeout)
	defer cancel()
	role := spec.Roles[0]
	var inputs []*pb.InputSpec
	lacksProject := false
	for _, in := range role.Inputs {
		list, err := datacmd.ListArtifacts(ctx, s, in.Artifact.GetName(), spec.Queue)
		switch {
		case err != nil && fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_FOUND:
			return err
		case err == nil && datacmd.FindArtifactVersion(list.Artifacts[0], in.Artifact) != nil:
			inputs = append(inputs, in)
		case jobspec.IsProjectInput(in):
			lacksProject = true
		default:
			a.Eprintf("warning: the workspace opens without the input %s, which no longer exists\n", jobspec.FormatArtifact(in.Artifact))
		}
	}
	role.Inputs = inputs
	if lacksProject {
		if err := warnIfProjectIsNotInstalled(ctx, a, s, f, role.Volumes[0]); err != nil {
			return err
		}
	}
	mounts := role.Volumes[:1:1]
	for _, m := range role.Volumes[1:] {
		switch _, _, err := datacmd.GetVolume(ctx, s, f.run.Conn.Timeout, m.Name, spec.Queue); {
		case err == nil:
			mounts = append(mounts, m)
		case fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND:
			a.Eprintf("warning: the workspace opens without the volume %s, which no longer exists\n", m.Name)
		default:
			return err
		}
	}
	role.Volumes = mounts
	return nil
}

// warnIfProjectIsNotInstalled warns if the stored files of a workspace lack the copy of the project. That
// happens if the workspace's first job has ended early.
func warnIfProjectIsNotInstalled(ctx context.Context, a *clibase.App, s *clibase.Session, f *workspaceFlags, home *pb.VolumeMount) error {
	view, index, err := datacmd.GetVolume(ctx, s, f.run.Conn.Timeout, home.Id, "")
	if err != nil {
		return err
	}
	_, isInstalled, err := readVolumeFile(ctx, s, view, index, taskconventions.VolumeInstalledFile)
	switch {
	case err != nil: // the only copies may be on nodes that are down; the job then waits for them
		a.Eprintf("warning: cannot check that workspace %s has a copy of its code and packages: %v\n", home.Name, err)
	case !isInstalled:
		a.Eprintf("warning: workspace %s has no complete copy of its code and packages, and their upload no longer exists\n", home.Name)
		a.Eprintf("to start over, run: llmos volume rm %s\n", home.Name)
	}
	return nil
}
