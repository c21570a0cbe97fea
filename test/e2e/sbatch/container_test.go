package sbatch

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

const mpiSumProgram = `#include <mpi.h>
#include <stdio.h>
int main(void) {
	int rank, sum;
	MPI_Init(0, 0);
	MPI_Comm_rank(MPI_COMM_WORLD, &rank);
	MPI_Allreduce(&rank, &sum, 1, MPI_INT, MPI_SUM, MPI_COMM_WORLD);
	printf("%d\n", sum);
	return MPI_Finalize();
}`

func TestContainerSteps(t *testing.T) {
	image := fixture.UseRealApptainer(t)
	shared := t.TempDir()
	c := fixture.Start(t, rig.Config{Dir: t.TempDir(), Servers: 1, Agents: 2, Devices: "4xH100-80GB", CopyBinaries: true, AgentArgs: func(int) []string {
		return []string{"--cpu", "2", "--user", "nobody", "--allow-mount", shared, "--allow-mount", "/usr:ro", "--allow-mount", "/etc/alternatives:ro"}
	}})
	links := t.TempDir()
	c.MustRun("slurm", "install", links)
	queues := filepath.Join(shared, "queues.yaml")
	c.Must(os.WriteFile(queues, []byte("queues:\n- {name: nesting, nested_containers: true}\n- {name: apart, nested_containers: true, isolated: true}\n"), 0o644))
	c.MustRun("queue", "apply", queues)
	env := []string{"LLMOS_CLIENT_DIR=" + t.TempDir(), "PATH=" + links + ":" + c.Bin + ":" + os.Getenv("PATH"), "HOME=" + shared, "IMAGE=" + image}
	token := strings.TrimSpace(c.MustRun("token", "create", "--quiet", "--for", "ann", "--role", "member", "--queue", "/"))
	(&shell{t, shared, env}).run("llmos login " + token + " --server " + c.ServerAddrs())

	const sbatch = "sbatch --uid=nobody -Q -o out --open-mode=append "
	asMember := func(name string, test func(s *shell)) {
		t.Run(name, func(t *testing.T) {
			dir := filepath.Join(shared, name)
			c.Must(os.Mkdir(dir, 0o777))
			c.Must(os.Chmod(dir, 0o777))
			box := "BOX=--container-image=" + image + " --container-mounts=" + fixture.HostProgramMounts + ",.:/workspace"
			test(&shell{t, dir, append(env, box)})
		})
	}
	asMember("options", func(s *shell) {
		s.write("job.sh", `#!/bin/bash
export FLAVOR=host OTHER=other
srun $BOX printenv FLAVOR OTHER PWD RANK
srun $BOX --container-env=FLAVOR --container-workdir=/etc printenv FLAVOR PWD
srun $BOX --container-writable --container-readonly touch /etc/new 2>/dev/null || echo read-only
srun $BOX --container-writable --container-name=box sh -c 'echo kept >/etc/new'
srun $BOX --container-name=box cat /etc/new
srun $BOX --container-writable test ! -e /etc/new && echo fresh
srun $BOX --container-mount-home sh -c 'ls ~/*.yaml | wc -l'
srun $BOX --no-container-mount-home --no-container-entrypoint --no-container-remap-root sh -c 'ls ~ | wc -l'
srun $BOX --container-mounts=/var true 2>/dev/null
exit 0`)
		s.want(sbatch+"-W -J options job.sh; cat out", "of the $image other /workspace 0 host /etc read-only kept fresh 1 0")
		s.want("llmos why options -o json | grep -c 'container-mounts: the node does not allow tasks to mount /var'", "1")
	})
	asMember("secret", func(s *shell) {
		s.write("job.sh", "#!/bin/sh\n#LLMOS secrets: {FLAVOR: {secret: flavor, env: true}}\nsrun $BOX printenv FLAVOR")
		s.run("printf stored-value | llmos secret set flavor")
		s.want(sbatch+"-W job.sh; cat out", "stored-value")
	})
	asMember("mpi", func(s *shell) {
		s.write("sum.c", mpiSumProgram)
		// Both nodes have one host name, so their shared memory files would collide in /dev/shm.
		s.write("rank.sh", "OMPI_MCA_btl_vader_backing_directory=$HOME exec ./sum")
		s.want("mpicc sum.c -o sum; "+sbatch+"-W -N2 -n4 -e err --wrap 'srun $BOX --mpi=pmix sh rank.sh' || cat err; cat out", "6 6 6 6")
	})
	asMember("training", func(s *shell) {
		script, err := os.ReadFile("testdata/warned_training.py")
		c.Must(err)
		s.write("train.py", string(script))
		s.write("job.sh", "#!/bin/bash\n#SBATCH -N2 -t 60 --signal=USR1@600\nMASTER_ADDR=127.0.0.1 GLOO_SOCKET_IFNAME=lo srun $BOX python3 train.py")
		job := s.run(sbatch + "--parsable job.sh")
		s.waitFor("ls training || cat out", "training")
		c.Agents[1].Kill()
		c.Must(c.Agents[1].Start())
		s.run("scontrol update JobId=" + job + " TimeLimit=10") // the warning is now due
		s.waitFor("sacct -XnP -o state -j "+job+" | grep COMPLETED || cat out", "COMPLETED")
		s.want("grep resumed out", "resumed True resumed True")
	})
	asMember("apptainer", func(s *shell) {
		s.write("job.sh", "#!/bin/sh\napptainer -q exec --no-home -B /usr $IMAGE true")
		const result = " -W -D / -o /dev/null job.sh && echo ran || echo failed"
		s.want(sbatch+result, "failed")
		s.want(sbatch+"-p nesting"+result, "ran")
		s.want("LLMOS_CLIENT_DIR="+c.ClientDir()+" "+sbatch+result, "ran")
		s.want(sbatch+"-p apart -W -D / -o /dev/null --wrap 'unshare -U true' || echo failed", "failed")
		c.WaitForOutput("queue-nests-containers", "security", "check", "-o", "json")
	})
}
