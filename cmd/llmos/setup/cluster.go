package setup

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
)

// This file calls the cluster's API by running the CLI on a server host, so the local machine needs
// neither credentials nor a route to the servers.

const (
	pollInterval = 500 * time.Millisecond
	callTimeout  = time.Minute
)

// call runs llmos with args on the first server host where the command succeeds.
func (r *Runner) call(ctx context.Context, args ...string) (out string, err error) {
	for _, h := range r.serverHosts {
		callCtx, cancel := context.WithTimeout(ctx, callTimeout)
		out, err = r.SSH.run(callCtx, h.Target, "call", nil, args...)
		cancel()
		if err == nil || ctx.Err() != nil {
			break
		}
		err = fmt.Errorf("llmos %s failed on %s: %w", args[0], h.Name, err)
	}
	return out, err
}

func (r *Runner) callJSON(ctx context.Context, into proto.Message, args ...string) error {
	out, err := r.call(ctx, append(args, "-o", "json")...)
	if err != nil {
		return err
	}
	return protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal([]byte(out), into)
}

// readStatus returns the status of a cluster that has a leader.
func (r *Runner) readStatus(ctx context.Context) (*pb.ClusterStatus, error) {
	status := &pb.ClusterStatus{}
	if err := r.callJSON(ctx, status, "status"); err != nil {
		return nil, err
	}
	if status.LeaderId == "" {
		return nil, unavailablef("the cluster has no leader").Hint("list all server hosts, so that setup can start the stopped servers")
	}
	return status, nil
}

// CreateToken returns a single-use token for the role server, agent or user.
func (r *Runner) CreateToken(ctx context.Context, role string) (string, error) {
	out, err := r.call(ctx, "token", "create", "--role", role, "--ttl", "15m", "--quiet")
	return strings.TrimSpace(out), err
}

// CreateAdminToken creates an administrator with the given name, and returns a token for that user.
func (r *Runner) CreateAdminToken(ctx context.Context, name string) (string, error) {
	out, err := r.call(ctx, "token", "create", "--for", name, "--role", "admin", "--ttl", "15m", "--quiet")
	return strings.TrimSpace(out), err
}

// poll repeats check until it succeeds. After r.Timeout, it returns the last error.
func (r *Runner) poll(ctx context.Context, check func(ctx context.Context) error) error {
	limited, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	var last error
	for {
		err := check(limited)
		if err == nil {
			return nil
		}
		if last == nil || limited.Err() == nil {
			last = err
		}
		if ctxtime.Sleep(limited, pollInterval) != nil {
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			return fmt.Errorf("still unhealthy after %s: %w", r.Timeout, last)
		}
	}
}

// awaitServer waits until the server is a voter that runs version and has caught up with the log.
func (r *Runner) awaitServer(ctx context.Context, id, version string) error {
	var goal uint64
	return r.poll(ctx, func(ctx context.Context) error {
		status, err := r.readStatus(ctx)
		if err != nil {
			return err
		}
		if r.status = status; goal == 0 {
			goal = status.AppliedIndex
		}
		switch s := findServer(status, id); {
		case s == nil:
			return errors.New("the server is not a member of the cluster")
		case s.Unreached != "" || !s.Reachable:
			return errors.New(strings.TrimSuffix("the leader cannot reach the server at "+s.Addr+": "+s.Unreached, ": "))
		case s.Version != version:
			return fmt.Errorf("the server reports version %s instead of %s", s.Version, version)
		case !s.Voter || s.AppliedIndex < goal:
			return errors.New("the server has not caught up with the leader")
		}
		return nil
	})
}

// awaitAgent waits until the node is ready and runs version.
func (r *Runner) awaitAgent(ctx context.Context, id, version string) error {
	return r.poll(ctx, func(ctx context.Context) error {
		list := &pb.ListNodesResponse{}
		if err := r.callJSON(ctx, list, "nodes", id); err != nil {
			return err
		}
		if len(list.Nodes) != 1 {
			return errors.New("the node is not registered")
		}
		switch n := list.Nodes[0].Node; {
		case n.GetState() != pb.NodeState_NODE_STATE_READY:
			return errors.New("the agent has no connection to the leader")
		case n.Unreached != "":
			return fmt.Errorf("the servers cannot reach the agent at %s: %s", n.Addr, n.Unreached)
		case n.Version != version:
			return fmt.Errorf("the agent reports version %s instead of %s", n.Version, version)
		}
		return nil
	})
}

// Cluster describes a running cluster.
type Cluster struct {
	Status   *pb.ClusterStatus
	JumpHost Target            // a server host, through which a tunnel reaches all servers
	Hosts    map[string]Target // the listed server hosts by server ID
}

func (r *Runner) cluster() Cluster {
	c := Cluster{Status: r.status, JumpHost: r.serverHosts[0].Target, Hosts: map[string]Target{}}
	for _, h := range r.serverHosts {
		c.Hosts[h.server.memberID] = h.Target
	}
	return c
}
