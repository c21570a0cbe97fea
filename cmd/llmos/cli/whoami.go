package cli

import (
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	pb "llmos/proto/llmos/v1"
)

func whoamiCommand(a *app) *cobra.Command {
	cmd := &cobra.Command{Use: "whoami", Short: "Show your user name, roles and cluster", Args: requireArgCount(0, 0, "no arguments"),
		Example: "  llmos whoami\n  llmos whoami -o json"}
	var c connectionFlags
	var output outputFormat
	c.addFlags(cmd)
	output.addFlag(cmd)
	cmd.RunE = func(*cobra.Command, []string) error {
		return a.withSession(cmd, &c, func(ctx context.Context, s *session) error {
			resp, err := pb.NewAccessServiceClient(s).ListPeople(ctx, &pb.ListPeopleRequest{})
			if err != nil {
				return err
			}
			// A certificate from before the cluster had users has no user record.
			me := &pb.PersonView{Person: &pb.Person{Id: resp.Caller, Name: resp.Caller}}
			if i := slices.IndexFunc(resp.People, func(v *pb.PersonView) bool { return v.GetPerson().GetId() == resp.Caller }); i >= 0 {
				me = resp.People[i]
			}
			return a.printResult(&output, me, func() {
				a.printf("user:     %s\n", me.Person.Name)
				a.printf("id:       %s\n", me.Person.Id)
				a.printf("roles:    %s\n", formatUserRoles(me))
				if me.Person.Account != "" {
					a.printf("account:  %s\n", me.Person.Account)
				}
				a.printf("cluster:  %s\n", s.clientConfig.ClusterID)
				a.printf("servers:  %s\n", strings.Join(s.Servers(), ", "))
			})
		})
	}
	return cmd
}
