//go:build linux

package cli

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
	"llmos/transport/datadir"
)

// This file submits the job files of `llmos slurm cluster` once, and reports the jobs' results.

// slurmSubmittedFile maps the absolute path of each submitted job file to the job's ID. A request ID
// would not be enough, because the server keeps request IDs for only 24 hours.
const slurmSubmittedFile = "submitted.json"

// slurmJobFiles holds the job files of the command line, in submission order.
type slurmJobFiles struct {
	submission
	flags runFlags // the defaults of `llmos run`
	ids   []string // of the jobs that have been submitted, by this or an earlier allocation
}

func (a *app) loadSlurmJobFiles(ctx context.Context, names []string) (*slurmJobFiles, error) {
	j := &slurmJobFiles{}
	defaults := &cobra.Command{}
	defaults.SetContext(ctx)
	j.flags.conn.addFlags(defaults)
	j.flags.spec.addFlags(defaults.Flags())
	if len(names) == 0 {
		return j, nil
	}
	b, err := a.loadSubmission(defaults, &j.flags.spec, names)
	if err != nil {
		return nil, err
	}
	j.submission = *b
	return j, nil
}

// submitNewJobFiles submits the files that no earlier allocation has submitted.
func (c *slurmCluster) submitNewJobFiles(ctx context.Context) error {
	record, submitted := c.dir.path(slurmSubmittedFile), map[string]string{}
	if _, err := datadir.ReadJSON(record, &submitted); err != nil {
		return invalidInputf("cannot read which job files were submitted: %w", err).Hint("repair %s, which maps the path of each job file to a job ID", record)
	}
	for i, file := range c.jobs.files {
		path, err := c.a.absPath(file.Name)
		if err != nil {
			return err
		}
		if submitted[path] != "" {
			c.a.eprintf("%s was already submitted as job %s\n", file.Name, submitted[path])
		} else {
			if submitted[path], err = c.submitJobFile(ctx, i, path); err != nil {
				return err
			}
			text, _ := json.MarshalIndent(submitted, "", "  ") // a map of strings always encodes
			if err := transport.WriteFileAtomic(record, text, 0o600); err != nil {
				return err
			}
			c.a.eprintf("submitted %s as job %s\n", file.Name, submitted[path])
		}
		c.jobs.ids = append(c.jobs.ids, submitted[path])
	}
	return nil
}

func (c *slurmCluster) submitJobFile(ctx context.Context, i int, path string) (id string, _ error) {
	spec, requestID := c.jobs.specs[i], fmt.Sprintf("slurm-%.12x", sha256.Sum256([]byte(path)))
	// An allocation may have been killed after the submission and before it recorded the job.
	req := &pb.ListJobsRequest{All: true, Newest: true, Gathered: true, Brief: true, StoredOnly: true}
	earlier, err := client.FirstJob(ctx, c.session.ListJobs, req, func(job *pb.Job) bool {
		return strings.HasSuffix(job.RequestId, requestID)
	})
	if err != nil {
		return "", err
	}
	if earlier != nil {
		return earlier.Id, nil
	}
	for k, need := range c.jobs.dependencies[i] {
		if need >= 0 {
			spec.After[k].Job = c.jobs.ids[need]
		}
	}
	if err := c.a.newJobPreparer(c.session, &c.jobs.flags, false).prepareJobs(ctx, spec); err != nil {
		return "", err
	}
	c.jobs.flags.requestID = requestID
	resp, err := c.a.submitJob(ctx, c.session, &c.jobs.flags, requestID, spec)
	if err != nil {
		return "", c.jobs.addErrorLocation(err, i)
	}
	for _, warning := range resp.Warnings {
		c.a.eprintf("warning: %s\n", warning)
	}
	return resp.JobId, nil
}

func (c *slurmCluster) hasUnfinishedJobs(ctx context.Context) (bool, error) {
	resp, err := c.session.ListJobs(ctx, &pb.ListJobsRequest{Limit: 1, Brief: true})
	return len(resp.GetJobs()) > 0, err
}

// reportJobs prints the state of each job file's job, and returns the command's exit code.
func (c *slurmCluster) reportJobs(ctx context.Context) (code int, _ error) {
	for _, id := range c.jobs.ids {
		v, err := c.session.GetJob(ctx, &pb.GetJobRequest{JobId: id})
		if fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND { // the job's retention has ended
			continue
		}
		if err != nil {
			return 0, err
		}
		state := v.GetJob().GetState()
		c.a.eprintf("job %s: %s\n", id, strings.ToLower(strings.TrimPrefix(state.String(), "JOB_STATE_")))
		if state == pb.JobState_JOB_STATE_FAILED || state == pb.JobState_JOB_STATE_CANCELLED {
			c.a.eprintData("  %s\n", sanitizeLine(v.Job.Reason))
			code = exitFailed
		}
	}
	unfinished, err := c.hasUnfinishedJobs(ctx)
	if unfinished || len(c.jobs.ids) < len(c.jobs.files) {
		code = exitUnfinished
	}
	return code, err
}
