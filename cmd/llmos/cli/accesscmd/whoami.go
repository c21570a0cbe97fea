package accesscmd

import (
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
)

// WhoamiCommand returns the command llmos whoami.
func WhoamiCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{Use: "whoami", Short: "Show your user name, roles and cluster",
		Args:    clibase.RequireArgCount(0, 0, "no arguments"),
		Example: "  llmos whoami\n  llmos whoami -o json"}
	var c clibase.ConnectionFlags
	var output clibase.OutputFormat
	c.AddFlags(cmd)
	output.AddFlag(cmd)
	cmd.RunE = func(*cobra.Command, []string) error {
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			resp, err := pb.NewAccessServiceClient(s).ListPeople(ctx, &pb.ListPeopleRequest{})
			if err != nil {
				return err
			}
			// A certificate from before the cluster had users has no user record.
			me := &pb.PersonView{Person: &pb.Person{Id: resp.Caller, Name: resp.Caller}}
			if i := slices.IndexFunc(resp.People, func(v *pb.PersonView) bool { return v.GetPerson().GetId() == resp.Caller }); i >= 0 {
				me = resp.People[i]
			}
			return a.PrintResult(&output, me, func() {
				a.Printf("user:     %s\n", me.Person.Name)
				a.Printf("id:       %s\n", me.Person.Id)
				a.Printf("roles:    %s\n", formatUserRoles(me))
				if me.Person.Account != "" {
					a.Printf("account:  %s\n", me.Person.Account)
				}
				a.Printf("cluster:  %s\n", s.ClientConfig.ClusterID)
				a.Printf("servers:  %s\n", strings.Join(s.Servers(), ", "))
			})
		})
	}
	return cmd
}
