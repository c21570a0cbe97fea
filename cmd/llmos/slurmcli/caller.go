package slurmcli

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/user"
	"slices"
	"strconv"

	"google.golang.org/grpc"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
)

// This file identifies the caller. Only the llmos user determines which jobs are the caller's,
// because several users can have the same Unix account name.

// userName returns the name of the caller's Unix account.
func (c *command) userName() string {
	if u, err := user.Current(); err == nil {
		return u.Username
	}
	return cmp.Or(c.env["USER"], strconv.Itoa(os.Getuid()))
}

// namesCaller reports whether a value of --user refers to the caller, as in -u $USER or -u $UID.
func (c *command) namesCaller(name string) bool {
	return slices.Contains([]string{c.userName(), c.env["USER"], c.env["LOGNAME"], strconv.Itoa(os.Getuid())}, name)
}

// callerID returns the ID of the llmos user as whom the command acts. A command that has the rights
// of a job acts as the job's owner.
func (c *command) callerID(ctx context.Context) (string, error) {
	if err := c.dial(ctx); err != nil {
		return "", err
	}
	if c.cluster.TaskJob != "" {
		view, err := call(ctx, c, (*client.Client).GetJob, &pb.GetJobRequest{JobId: c.cluster.TaskJob})
		if err != nil {
			return "", fmt.Errorf("cannot determine the owner of this job: %w", err)
		}
		return view.Job.User, nil
	}
	// A name lookup also returns the caller, and is cheaper than the list of all users.
	resp, err := call(ctx, c, listPeople, &pb.ListPeopleRequest{NameIds: []string{""}})
	return resp.GetCaller(), err
}

// isSuperuser reports whether the caller is both root and an administrator of the cluster. The Unix
// account is not sufficient, because any user can be root on a laptop or in a container.
func (c *command) isSuperuser(ctx context.Context) (bool, error) {
	if err := c.dial(ctx); err != nil {
		return false, err
	}
	if os.Getuid() != 0 || c.cluster.TaskJob != "" {
		return false, nil
	}
	resp, err := call(ctx, c, listPeople, &pb.ListPeopleRequest{})
	if err != nil {
		return false, err
	}
	for _, v := range resp.People {
		if v.Person.GetId() == resp.Caller {
			return slices.ContainsFunc(v.Roles, isClusterAdmin), nil
		}
	}
	return resp.Open, nil // an anonymous administrator has no user record
}

func isClusterAdmin(g *pb.AccessGrant) bool {
	return g.Role == pb.AccessRole_ACCESS_ROLE_ADMIN && g.Queue == "/"
}

func listPeople(c *client.Client, ctx context.Context, req *pb.ListPeopleRequest, options ...grpc.CallOption) (*pb.ListPeopleResponse, error) {
	return pb.NewAccessServiceClient(c).ListPeople(ctx, req, options...)
}
