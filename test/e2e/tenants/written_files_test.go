package tenants

import (
	"os"
	"path/filepath"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

func TestMemberCannotReadOrReplaceWrittenFilesOfTeammate(t *testing.T) {
	c := startSlurmCluster(t)
	rita, olga := c.users["rita"], c.users["olga"]
	spec := c.shellJobSpec("writer", "red", "echo private >notes")
	spec.Roles[0].Workdir = ""
	id := c.submitJob(olga, spec)
	job := c.WaitForJob(id, "success", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_SUCCEEDED }).Job
	name := taskconventions.WrittenFilesArtifact(id, job.SubmittedMs, 0, "")
	dir := t.TempDir()
	c.mustRunCLI(olga, "data", "pull", name, dir)
	if got, _ := os.ReadFile(filepath.Join(dir, "files", "notes")); string(got) != "private\n" {
		t.Fatalf("the owner downloaded %q, want the job's file", got)
	}
	c.mustRunCLI(olga, "run", "--queue", "red", "--workdir", "/", "--input", "notes="+name, "--", "true")
	c.WaitForOutput("as an input", "audit", "--job", id, "-o", "json")
	for _, args := range [][]string{
		{"pull", id, t.TempDir()},
		{"data", "pull", name, t.TempDir()},
		{"data", "push", dir, name},
		{"data", "rm", "--all", name},
		{"run", "--workdir", "/", "--input", name, "--", "true"},
	} {
		if out, err := c.runCLI(rita, args...); err == nil {
			t.Errorf("llmos %v by another member succeeded, want an error: %s", args, out)
		}
	}
}
