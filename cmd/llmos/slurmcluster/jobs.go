//go:build linux

package slurmcluster

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"strings"

	"llmos/cmd/llmos/cmdutil"
	"llmos/cmd/llmos/display"
	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/atomicfile"
	"llmos/transport/datadir"
)

// This file submits the job files of `llmos slurm cluster` once, and reports the jobs' results.

// submittedFile maps the absolute path of each submitted job file to the job's ID. A request ID
// would not be enough, because the server keeps request IDs for only 24 hours.
const submittedFile = "submitted.json"

// submitNewJobFiles submits the files that no earlier allocation has submitted.
func (c *cluster) submitNewJobFiles(ctx context.Context) error {
	record, submitted := c.dir.path(submittedFile), map[string]string{}
	if _, err := datadir.ReadJSON(record, &submitted); err != nil {
		return cmdutil.InvalidInputf("cannot read which job files were submitted: %w", err).Hint("repair %s, which maps the path of each job file to a job ID", record)
	}
	for i, file := range c.jobFiles {
		path, err := c.cli.AbsPath(file)
		if err != nil {
			return err
		}
		if submitted[path] != "" {
			c.cli.Eprintf("%s was already submitted as job %s\n", file, submitted[path])
		} else {
			if submitted[path], err = c.submitJobFile(ctx, i, path); err != nil {
				return err
			}
			text, _ := json.MarshalIndent(submitted, "", "  ") // a map of strings always encodes
			if err := atomicfile.Write(record, text, 0o600); err != nil {
				return err
			}
			c.cli.Eprintf("submitted %s as job %s\n", file, submitted[path])
		}
		c.jobIDs = append(c.jobIDs, submitted[path])
	}
	return nil
}

func (c *cluster) submitJobFile(ctx context.Context, i int, path string) (id string, _ error) {
	requestID := fmt.Sprintf("slurm-%.12x", sha256.Sum256([]byte(path)))
	// An allocation may have been killed after the submission and before it recorded the job.
	req := &pb.ListJobsRequest{All: true, Newest: true, Gathered: true, Brief: true, StoredOnly: true}
	earlier, err := client.FirstJob(ctx, c.client.ListJobs, req, func(job *pb.Job) bool {
		return strings.HasSuffix(job.RequestId, requestID)
	})
	if err != nil {
		return "", err
	}
	if earlier != nil {
		return earlier.Id, nil
	}
	return c.cli.Submitter.Submit(ctx, i, requestID, c.jobIDs)
}

func (c *cluster) hasUnfinishedJobs(ctx context.Context) (bool, error) {
	resp, err := c.client.ListJobs(ctx, &pb.ListJobsRequest{Limit: 1, Brief: true})
	return len(resp.GetJobs()) > 0, err
}

// reportJobs prints the state of each job file's job, and returns the command's exit code.
func (c *cluster) reportJobs(ctx context.Context) (code int, _ error) {
	for _, id := range c.jobIDs {
		v, err := c.client.GetJob(ctx, &pb.GetJobRequest{JobId: id})
		if fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND { // the job's retention has ended
			continue
		}
		if err != nil {
			return 0, err
		}
		state := v.GetJob().GetState()
		c.cli.Eprintf("job %s: %s\n", id, strings.ToLower(strings.TrimPrefix(state.String(), "JOB_STATE_")))
		if state == pb.JobState_JOB_STATE_FAILED || state == pb.JobState_JOB_STATE_CANCELLED {
			c.cli.EprintData("  %s\n", display.SanitizeLine(v.Job.Reason))
			code = c.cli.ExitFailed
		}
	}
	unfinished, err := c.hasUnfinishedJobs(ctx)
	if unfinished || len(c.jobIDs) < len(c.jobFiles) {
		code = c.cli.ExitUnfinished
	}
	return code, err
}
