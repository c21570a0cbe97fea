package slurmcli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"llmos/agent/slurmnode"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
)

// maxScriptBytes is the default limit of Slurm.
const maxScriptBytes = 4 << 20

func (c *command) sbatch(ctx context.Context) error {
	script, name, path, err := c.readBatchScript()
	if err != nil {
		return err
	}
	header := slurm.ReadHeader(script)
	directives, err := header.Values()
	if err != nil {
		return err
	}
	c.options = slurm.Merge(slurm.Values{"job-name": name}, directives, c.options)
	if len(header.LateLines) > 0 {
		c.notef("warning: line %d of the batch script has no effect, because it follows the first command", header.LateLines[0])
	}
	spec, err := c.buildSpec(ctx, c.options, header.Fields)
	var resp *pb.SubmitJobResponse
	if err == nil {
		spec.Slurm.Script = strings.ToValidUTF8(path, "?")
		var payload []byte
		if payload, err = c.buildPayload(script, spec.Roles[0].Secrets); err == nil {
			resp, err = c.submit(ctx, c.options, spec, payload)
		}
	}
	switch {
	case err != nil:
		//lint:ignore ST1005 Slurm's words
		return fmt.Errorf("Batch job submission failed: %w", err)
	case c.options.Has("parsable"):
		c.printf("%d\n", resp.JobNumber)
	case !c.options.Has("quiet"):
		c.printf("Submitted batch job %d\n", resp.JobNumber)
	}
	if err := c.out.Flush(); err != nil || !c.options.Has("wait") {
		return err
	}
	return c.waitForBatchJob(ctx, resp.JobId)
}

// readBatchScript returns the script, the default name of its job, and its path if it has one.
func (c *command) readBatchScript() (script, name, path string, err error) {
	switch {
	case c.options.Has("wrap") && len(c.operands) > 0:
		//lint:ignore ST1005 Slurm's words
		return "", "", "", errors.New("Script arguments not permitted with --wrap option")
	case c.options.Has("wrap"):
		return "#!/bin/sh\n:\n" + c.options["wrap"] + "\n", "wrap", "", nil // the empty command ends the header
	case len(c.operands) == 0:
		script, err = readScript(os.Stdin)
		return script, "sbatch", "", err
	case c.operands[0] == ":":
		return "", "", "", slurm.ErrHeterogeneous
	}
	path = c.operands[0]
	if _, err := os.Stat(path); err != nil && !strings.Contains(path, "/") {
		if found, err := exec.LookPath(path); err == nil {
			path = found
		}
	}
	if script, err = readScriptFile(path); err == nil {
		path, err = filepath.Abs(path)
	}
	return script, filepath.Base(path), path, err
}

func readScriptFile(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		//lint:ignore ST1005 Slurm's words
		return "", fmt.Errorf("Unable to open file %s: %w", path, errors.Unwrap(err))
	}
	defer f.Close()
	return readScript(f)
}

func readScript(r io.Reader) (string, error) {
	data, err := io.ReadAll(io.LimitReader(r, maxScriptBytes+1))
	if err != nil {
		return "", fmt.Errorf("cannot read the batch script: %w", err)
	}
	if len(data) > maxScriptBytes {
		return "", fmt.Errorf("the batch script is larger than %d bytes; move its data into a file", maxScriptBytes)
	}
	return string(data), slurm.CheckScript(string(data))
}

// buildPayload returns the compressed script, arguments and environment. The environment omits the
// variables that secrets set, because the submitter's values would override the secrets.
func (c *command) buildPayload(script string, secrets []*pb.SecretUse) ([]byte, error) {
	export := c.options["export"]
	env, err := slurmnode.WithoutNodeVariables(c.env).Without(slurm.IsAllocationVariable).Export(export)
	if err != nil {
		return nil, err
	}
	for _, secret := range secrets {
		if _, isSet := env[secret.Name]; isSet && secret.Env {
			delete(env, secret.Name)
			export += "," + secret.Name // in a step, this item overrides an earlier NAME=VALUE
		}
	}
	if !slurm.ExportsAll(c.options["export"]) {
		env["SLURM_EXPORT_ENV"] = export
	}
	if err := slurmnode.AddLimits(env, c.options); err != nil {
		return nil, err
	}
	env[slurmnode.EnvLogin] = c.cluster.Login
	p := &pb.SlurmPayload{Script: []byte(script), Umask: uint32(slurmnode.Umask())}
	for _, entry := range env.Entries() {
		p.Env = append(p.Env, []byte(entry))
	}
	for _, arg := range c.operands[min(1, len(c.operands)):] {
		p.Args = append(p.Args, []byte(arg))
	}
	return slurmnode.EncodePayload(p)
}

// waitForBatchJob returns the exit code of a job, or the highest code of an array's elements.
func (c *command) waitForBatchJob(ctx context.Context, id string) error {
	if err := c.cluster.WatchJob(ctx, id, func(*pb.JobView) error { return nil }); err != nil {
		return err
	}
	jobs, err := c.listJobs(ctx, &pb.ListJobsRequest{Jobs: []string{id}}, jobFilter{})
	if err != nil {
		return err
	}
	highest := 0
	for _, j := range jobs {
		if code, _ := j.exit(); j.State != pb.JobState_JOB_STATE_SUCCEEDED {
			highest = max(highest, code, 1)
		}
	}
	return exitCode(highest)
}
