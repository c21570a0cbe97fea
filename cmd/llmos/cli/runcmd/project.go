package runcmd

import (
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/encoding/protojson"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobsubmit"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

// This file holds the flags of a local project, and connects submit.Preparer to the CLI.

// PrepareProjectCommand returns the command with which the Python SDK sends its working directory with a
// function. The SDK submits the function itself, through the HTTP API.
func PrepareProjectCommand(a *clibase.App) *cobra.Command {
	r := &RunFlags{}
	var queue string
	var gpus int32
	cmd := &cobra.Command{Use: "prepare-project", Short: "Upload the working directory if necessary (used internally by the Python SDK)", Hidden: true,
		Example: "  llmos prepare-project --queue vision", Args: clibase.RequireArgCount(0, 0, "no arguments"),
		RunE: func(cmd *cobra.Command, _ []string) error {
			dir, err := a.Getwd()
			if err != nil {
				return err
			}
			s, err := a.OpenSession(cmd.Context(), &r.Conn)
			if err != nil {
				return err
			}
			defer s.SaveAndClose()
			role := &pb.RoleSpec{Workdir: dir, Resources: &pb.Resources{Gpus: gpus}}
			spec := &pb.JobSpec{Queue: queue, Priority: jobspec.DefaultPriority, Roles: []*pb.RoleSpec{role}}
			p := jobsubmit.NewJobPreparer(a, s, &r.Spec, r.Conn.Timeout)
			if p.Cluster.InTask {
				dir = p.PlaceFunction(cmd.Context(), role, dir)
			} else {
				spec.May = []string{jobspec.PermissionSubmit}
			}
			r.Spec.Sources.NoEnvironment = true
			if errs := r.Spec.SetProject(role, jobspec.Project{Dir: dir}, dir); len(errs) > 0 {
				return errs
			}
			p.WaitForBuilds = true
			if err := p.PrepareJobs(cmd.Context(), spec); err != nil {
				return err
			}
			raw, err := protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true}.Marshal(spec)
			// The SDK copies the last word of an input's use into a job file, where the default is "data".
			a.PrintData("%s\n", strings.ReplaceAll(string(raw), `"INPUT_USE_UNSPECIFIED"`, `"INPUT_USE_DATA"`))
			return err
		}}
	r.Conn.AddFlags(cmd)
	cmd.Flags().StringVar(&queue, "queue", "", "prepare the project for jobs in `QUEUE`")
	cmd.Flags().Int32Var(&gpus, "gpus", 0, "prepare the project for tasks with `N` GPUs")
	return cmd
}
