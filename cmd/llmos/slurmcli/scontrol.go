package slurmcli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/proto/client"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
)

const scontrolUsage = "show|update|hold|release|requeue|requeuehold|top|ping [ARGUMENT...]"

func checkScontrolCommand(operands []string) error {
	if len(operands) == 0 {
		return errors.New("llmos has no interactive scontrol; use: scontrol " + scontrolUsage)
	}
	switch verb := strings.ToLower(operands[0]); verb {
	case "show", "update", "hold", "uhold", "release", "requeue", "requeuehold", "top", "version", "ping":
		return nil
	case "suspend", "resume":
		return fmt.Errorf("llmos does not support scontrol %s; use scontrol requeuehold, or scancel --signal=STOP and CONT", verb)
	default:
		return fmt.Errorf("llmos does not support scontrol %s; use: scontrol %s", verb, scontrolUsage)
	}
}

func (c *command) scontrol(ctx context.Context) error {
	if err := checkScontrolCommand(c.operands); err != nil {
		return err
	}
	args := c.operands[1:]
	switch verb := strings.ToLower(c.operands[0]); verb {
	case "show":
		return c.show(ctx, args)
	case "update":
		return c.update(ctx, args)
	case "hold", "uhold", "release":
		return c.changeJobs(ctx, args, &pb.JobChange{Held: proto.Bool(verb != "release")})
	case "requeue":
		return c.changeJobs(ctx, args, &pb.JobChange{Requeue: true})
	case "requeuehold":
		return c.changeJobs(ctx, args, &pb.JobChange{Requeue: true, Held: proto.Bool(true)})
	case "top":
		return c.changeJobs(ctx, args, &pb.JobChange{First: true})
	case "version":
		return c.printVersion()
	default: // ping
		status, err := call(ctx, c, (*client.Client).GetStatus, &pb.GetStatusRequest{})
		if err == nil {
			c.printf("Slurmctld(primary) at %s is UP\n", status.LeaderAddr)
		}
		return err
	}
}

func (c *command) changeJobs(ctx context.Context, args []string, change *pb.JobChange) error {
	for i, arg := range args {
		if key, id, found := strings.Cut(arg, "="); found && strings.HasPrefix("jobid", strings.ToLower(key)) {
			args[i] = id
		}
	}
	ids, err := expandJobIDs(args...)
	if err != nil {
		return err
	}
	if len(ids) == 0 {
		//lint:ignore ST1005 Slurm's words
		return errors.New("No job identification provided")
	}
	_, err = call(ctx, c, (*client.Client).UpdateJobs, &pb.UpdateJobsRequest{JobIds: ids, Change: change})
	return err
}

// update implements "scontrol update KEY=VALUE...".
func (c *command) update(ctx context.Context, args []string) error {
	settings := slurm.Values{}
	for i := 0; i < len(args); i++ {
		key, value, found := strings.Cut(args[i], "=")
		if !found && i+1 < len(args) { // as in "job 12"
			i++
			value = args[i]
		}
		if trimmed := strings.TrimRight(key, "+-"); trimmed != key { // as in TimeLimit+=5
			key, value = trimmed, key[len(trimmed):]+value
		}
		settings[strings.ToLower(key)] = value
	}
	if nodes := cmp.Or(settings["nodename"], settings["node"]); nodes != "" {
		return c.updateNodes(ctx, nodes, settings)
	}
	id := cmp.Or(settings["jobid"], settings["job"])
	if id == "" {
		return errors.New("llmos can update only jobs and nodes; specify JobId or NodeName")
	}
	view, err := call(ctx, c, (*client.Client).GetJob, &pb.GetJobRequest{JobId: id})
	change := &pb.JobChange{}
	for _, entry := range slurm.Env(settings).Entries() {
		if key, value, _ := strings.Cut(entry, "="); err == nil {
			err = c.addToChange(change, view.Job, key, value)
		}
	}
	if err != nil {
		return err
	}
	return c.changeJobs(ctx, []string{view.Job.Id}, change)
}

func (c *command) addToChange(change *pb.JobChange, j *pb.Job, key, value string) error {
	switch key {
	case "jobid", "job":
	case "timelimit":
		return setTimeLimit(change, time.Duration(j.Spec.TimeLimitMs)*time.Millisecond, value)
	case "jobname", "name", "comment":
		if change.Slurm = cmp.Or(change.Slurm, &pb.SlurmChange{}); key == "comment" {
			change.Slurm.Comment = &value
		} else {
			change.Slurm.Name = &value
		}
	case "partition":
		if j.Spec.Slurm.GetOptions()["partition"] != "" {
			return errors.New("the job's partition is a node label, which cannot be changed; submit the job again")
		}
		change.Queue = &value
	case "priority", "nice":
		n, err := strconv.ParseInt(value, 10, 32)
		if err != nil {
			return fmt.Errorf("invalid %s %q: use a whole number", key, value)
		}
		if key == "nice" && j.Spec.Slurm != nil {
			change.Slurm = cmp.Or(change.Slurm, &pb.SlurmChange{})
			change.Slurm.Nice = proto.Int32(int32(n))
			return nil
		}
		if key == "nice" { // other jobs have only a priority
			n = min(max(limits.DefaultPriority-n/100, 0), limits.Priority)
		}
		change.Priority = proto.Int32(int32(n))
	case "starttime", "eligibletime":
		start, err := slurm.ParseTime(value, c.now, false)
		if change.StartAfterMs = proto.Int64(0); start.After(c.now) {
			change.StartAfterMs = proto.Int64(start.UnixMilli())
		}
		return err
	case "arraytaskthrottle":
		n, err := strconv.ParseUint(value, 10, 31)
		if change.Parallel = proto.Int32(int32(n)); err != nil {
			return fmt.Errorf("invalid ArrayTaskThrottle %q: use a whole number, or 0 for no limit", value)
		}
	case "dependency":
		after, singleton, err := slurm.ParseDependencies(strings.TrimPrefix(value, "0"))
		if singleton != j.Spec.Singleton {
			return errors.New("the dependency singleton cannot be added or removed; submit the job again")
		}
		change.After = &pb.Dependencies{After: after}
		return err
	default:
		return fmt.Errorf("llmos cannot change a job's %s; it can change TimeLimit, StartTime, JobName, Comment, Partition, Priority, Nice, Dependency and ArrayTaskThrottle", key)
	}
	return nil
}

// setTimeLimit sets a limit such as 30, or changes the current limit by a value such as +30.
func setTimeLimit(change *pb.JobChange, current time.Duration, value string) error {
	limit, err := slurm.ParseTimeLimit(strings.TrimLeft(value, "+-"))
	if isRelative := strings.TrimLeft(value, "+-") != value; err == nil && isRelative {
		if value[0] == '-' {
			limit = -limit
		}
		if limit += current; current == 0 || limit <= 0 {
			return fmt.Errorf("cannot change the time limit %s by %s", formatLimit(current, current, slurm.FormatDuration), value)
		}
	}
	change.TimeLimitMs = proto.Int64(limit.Milliseconds())
	return err
}

func (c *command) updateNodes(ctx context.Context, list string, settings slurm.Values) error {
	hosts, err := slurm.ExpandHosts(list)
	if err != nil {
		return err
	}
	state := strings.ToLower(settings["state"])
	req := &pb.DrainNodeRequest{Reason: settings["reason"], Undo: slices.Contains([]string{"resume", "undrain", "idle"}, state)}
	if state == "down" {
		req.StopAfterMs = -1
	} else if state != "drain" && !req.Undo {
		return errors.New("llmos can set only a node's State, to DRAIN, DOWN or RESUME")
	}
	for _, req.NodeId = range hosts {
		resp, err := call(ctx, c, (*client.Client).DrainNode, req)
		if err != nil {
			return err
		}
		for _, warning := range resp.Warnings {
			c.notef("warning: %s", warning)
		}
	}
	return nil
}
