package tenants

import (
	"slices"
	"strings"
	"testing"
)

// startSlurmCluster starts a cluster in which all users run Slurm's commands as the Unix user root.
func startSlurmCluster(t *testing.T) *tenantCluster {
	skipUnlessSlowAndRoot(t)
	return startCluster(t, clusterOptions{agentArgs: []string{"--cpu", "8"}})
}

// sbatchInRed submits a script to the queue red, and returns the job's number.
func (c *tenantCluster) sbatchInRed(u *loggedInUser, script string, options ...string) string {
	c.T.Helper()
	args := []string{"sbatch", "--parsable", "--uid=nobody", "--chdir=/", "--output=/dev/null", "--export=NONE", "-p", "red", "--wrap", script}
	return c.mustRunCLI(u, append(args, options...)...)
}

// wantWords checks the words that a command prints.
func (c *tenantCluster) wantWords(u *loggedInUser, command string, want ...string) {
	c.T.Helper()
	got := strings.Fields(c.mustRunCLI(u, strings.Fields(command)...))
	if !slices.Equal(got, want) {
		c.T.Errorf("%s printed %q, want %q", command, got, want)
	}
}

func TestSlurmCommandsSelectJobsOfLlmosUser(t *testing.T) {
	t.Setenv("USER", "nobody")
	c := startSlurmCluster(t)
	rita, olga := c.users["rita"], c.users["olga"]
	ritas := c.sbatchInRed(rita, "true", "--hold")
	olgas := c.sbatchInRed(olga, "true", "--hold")

	for _, selection := range []string{"--me", "-u nobody", "-u root", "-u 0", "-u olga"} {
		c.wantWords(olga, "squeue -h -o %i "+selection, olgas)
	}
	c.wantWords(olga, "squeue -h -o %i -u rita", ritas)
	c.wantWords(olga, "squeue -h -o %i -u rita,root", ritas, olgas)
	c.wantWords(olga, "sacct -Xn -o jobid", olgas)
	c.wantWords(olga, "sacct -Xn -o jobid -u nobody", olgas)
	c.wantWords(olga, "sacct -Xn -o jobid -a", ritas, olgas)
	c.wantWords(nil, "sacct -Xn -o jobid", ritas, olgas)
	c.wantWords(nil, "squeue -h --me")

	// Rita's job has the same name, and must not block this job.
	c.mustRunCLI(olga, "scancel", olgas)
	const script = `echo "own: $(squeue -h -o %i --me) $(squeue -h -o %i -u $USER) $(sacct -XnP -s R,PD -o jobid) end"`
	inside := c.sbatchInRed(olga, script, "--dependency=singleton", "--wait")
	c.wantWords(olga, "logs "+inside, "own:", inside, inside, inside, "end")

	for _, selection := range []string{"--me", "-u nobody", "-u 0", "-n wrap", "-t PENDING", "-p red"} {
		c.sbatchInRed(olga, "true", "--hold")
		c.wantWords(olga, "scancel "+selection)
		c.wantWords(olga, "squeue -h -o %i", ritas)
	}
	c.wantWords(nil, "scancel -p red")
	c.wantWords(nil, "squeue -h")
}

func TestSrunKeepsEnvironmentOutOfOtherUsersJob(t *testing.T) {
	c := startSlurmCluster(t)
	rita, olga := c.users["rita"], c.users["olga"]
	job := c.sbatchInRed(rita, "echo ready; sleep 3600")
	c.WaitForLog(job, "ready")
	t.Setenv("TOKEN", "token")
	t.Setenv("SLURM_JWT", "jwt")
	t.Setenv("NAMED", "named")
	check := func(u *loggedInUser, options, want string) {
		t.Helper()
		args := strings.Fields("srun --overlap --chdir=/ " + options)
		args = append(args, "sh", "-c", "echo $SLURM_JOB_ID $TOKEN $SLURM_JWT $NAMED $SET ${LLMOS_SLURM_LOGIN:+login}")
		if got := c.mustRunCLI(u, args...); got != want {
			t.Errorf("srun %s by %s printed %q, want %q", options, u.name, got, want)
		}
	}
	note := "srun: job " + job + " is another user's job, so the step gets only the environment variables that you name with --export\n"
	check(rita, "--jobid="+job, job+" token jwt named login")
	check(olga, "--jobid="+job, note+job)

	const rejection = "srun: error: --output cannot contain %x or %u in another user's job, because that user would choose the file; use %j"
	if got, _ := c.runCLI(olga, "srun", "--jobid="+job, "--output=%x.out", "true"); got != rejection {
		t.Errorf("srun with the job's name as the output file printed %q, want %q", got, rejection)
	}

	t.Setenv("SLURM_JOB_ID", job)
	check(olga, "", note+job)
	check(olga, "--quiet --export=ALL,NAMED,SET=set", job+" named set")

	t.Setenv("SLURM_EXPORT_ENV", "TOKEN")
	check(olga, "", note+job)

	c.mustRunCLI(nil, "give", job, "olga")
	check(olga, "", note+job)
}
