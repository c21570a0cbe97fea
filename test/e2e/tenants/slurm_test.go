package tenants

import (
	"fmt"
	"strconv"
	"strings"

	pb "llmos/proto/llmos/v1"
)

// slurmProbeScript uses the rights of a Slurm job on the jobs whose numbers are its arguments.
const slurmProbeScript = `
squeue -t all -o %%all; sacct -a -P -o all; scontrol show job; sinfo -N -l
for job in %s; do
	scontrol show job $job; sacct -j $job -P -o all; "$LLMOS_PROGRAM" logs $job
	scontrol update JobId=$job TimeLimit=999 && echo "allowed: update $job"
	scontrol requeue $job && echo "allowed: requeue $job"
	srun --jobid=$job --overlap env && echo "allowed: step $job"
	scancel --signal=TERM --full $job; scancel $job
done
sbatch -p blue --wrap true && echo "allowed: submit to blue"
scancel -u bea; scancel -p blue
scancel $(sbatch --parsable --hold --wrap true) && echo "own job cancelled"
echo "probe done"`

// checkSlurmJobIsolation checks that a Slurm job of red reaches neither blue's jobs nor a teammate's.
// The administrator has a job in each queue, and red's operator can run commands in one of them.
func (c *tenantCluster) checkSlurmJobIsolation() {
	submit := func(u *loggedInUser, queue, name, script string) string {
		return c.mustRunCLI(u, "sbatch", "--parsable", "--uid=nobody", "--chdir=/", "--output=/dev/null", "--export=TOKEN="+blueMarker, "-p", queue, "-J", name, "--wrap", script)
	}
	victims := []string{submit(c.users["bea"], "blue", blueMarker, "echo $TOKEN ready; sleep 3600"), submit(nil, "blue", blueMarker, "echo $TOKEN ready; sleep 3600"),
		submit(c.users["rita"], "red", "teammate", "echo ready; sleep 3600")}
	for _, number := range victims {
		c.WaitForLog(number, "ready")
	}
	script := fmt.Sprintf("unset TOKEN\n"+slurmProbeScript, strings.Join(victims, " "))
	for _, u := range []*loggedInUser{c.users["olga"], nil} {
		log := c.WaitForLog(submit(u, "red", "probe", script), "probe done")
		c.checkNoMarker("the log of a Slurm job in red", log)
		if strings.Contains(log, "allowed: ") || !strings.Contains(log, "own job cancelled") {
			c.T.Errorf("a Slurm job in red must manage only its owner's jobs in red, but printed:\n%s", log)
		}
	}
	for _, number := range victims {
		v, err := c.admin.GetJob(c.Ctx, &pb.GetJobRequest{JobId: number})
		c.Must(err)
		if j := v.Job; strconv.FormatUint(j.Number, 10) != number || j.State != pb.JobState_JOB_STATE_RUNNING || j.Epoch != 1 || j.Spec.TimeLimitMs != 0 || len(j.SealedPayload) > 0 {
			c.T.Errorf("job %s is %v, want an unchanged running job without its payload", number, j)
		}
		c.mustRunCLI(nil, "scancel", number)
	}
}
