package sbatch

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// untilGo is a command that runs until the file "go" exists.
const untilGo = `until [ -e go ]; do sleep 0.05; done`

func TestCommands(t *testing.T) {
	c, s := startCluster(t, 1, 2)
	state := func(job string) string { return "sacct -XnP -o state -j " + job }

	s.subtest("the environment is private", func(s *shell) {
		const token = "token-4d1f0a7c9b"
		job := s.run(`TOKEN=` + token + ` sbatch --parsable -H --export=ALL,OTHER=` + token + ` --wrap '[ $TOKEN$OTHER = ` + token + token + ` ]'`)
		if out := s.run("llmos ps --output json " + job + "; scontrol show job " + job); strings.Contains(out, token) || !strings.Contains(out, `"sealed_payload":""`) {
			s.Errorf("the job's description contains its payload: %s", out)
		}
		s.run("scontrol release " + job)
		s.waitFor(state(job), "COMPLETED")
		c.Must(filepath.WalkDir(c.Dir, func(path string, d fs.DirEntry, _ error) error {
			if d != nil && d.Type().IsRegular() {
				if data, _ := os.ReadFile(path); bytes.Contains(data, []byte(token)) {
					s.Errorf("%s contains the token", path)
				}
			}
			return nil
		}))
	})
	s.subtest("steps", func(s *shell) {
		s.write("job.sh", `#!/bin/bash
#SBATCH -N2 -n4 --gres=gpu:2
for i in 1 2 3 4; do srun -Q -N1 -n1 --exact --gres=gpu:1 sh -c 'echo $SLURMD_NODENAME $CUDA_VISIBLE_DEVICES >>busy; `+untilGo+`' & done
until [ "$(cat busy 2>/dev/null | wc -l)" = 4 ]; do sleep 0.05; done
sort -u busy | wc -l
srun -I -N1 -n1 true 2>/dev/null || echo busy
srun --overlap -l printenv SLURM_NODEID | sort
touch go; wait
head -c 300000 /dev/urandom >blob; srun -N1 -n1 -r1 cat <blob | cmp - blob
srun -N1 -n1 no-such-program 2>/dev/null; echo $?
srun -K sh -c '[ $SLURM_PROCID = 3 ] || exec sleep 600; exit 5' 2>/dev/null; echo $?
exit 7`)
		s.want("sbatch -W -Q -o out job.sh || echo $?; cat out", "7 4 busy 0: 0 1: 0 2: 1 3: 1 2 143")
	})
	s.subtest("each node has its own NCCL host ID", func(s *shell) {
		s.write("hostid.sh", `#!/bin/bash
#SBATCH -N2 -n4
srun printenv NCCL_HOSTID | sort -u | wc -l
srun --export=ALL,NCCL_HOSTID=$NCCL_HOSTID printenv NCCL_HOSTID | sort -u | wc -l
NCCL_HOSTID=mine srun printenv NCCL_HOSTID | sort -u`)
		s.want("NCCL_HOSTID=llmos:node:parent-1.e1 sbatch -W -Q -o out hostid.sh; cat out", "2 2 mine")
	})
	s.subtest("steps inherit from the script", func(s *shell) { // the output is that of Slurm 22.05
		s.write("job.sh", `#!/bin/bash
ulimit -n; ulimit -Sn 500
srun /bin/sh -c 'ulimit -n'
srun --propagate=STACK /bin/sh -c '[ $(ulimit -n) != 500 ] && echo unchanged'
echo first >log; srun --no-kill -o log /bin/echo second; cat log
D=d srun /bin/sh -c 'echo $A/$B/$C/$D'
srun -n2 -c1 --ntasks-per-node=2 /bin/sh -c 'echo $SLURM_NTASKS_PER_NODE ${SLURM_LAUNCH_NODE_IPADDR:+address}'`)
		s.want("ulimit -Sn 700; A=a B=b sbatch -W -Q -o out -n1 -c2 --open-mode=append --export=A,C=c job.sh; cat out",
			"700 500 unchanged first second a//c/ 2 address 2 address")
	})
	s.subtest("a login shell's limit on open files applies only with --propagate", func(s *shell) {
		s.write("files.sh", `#!/bin/bash
[ $(ulimit -Sn) -gt 1024 ] && echo raised || ulimit -Sn
srun /bin/sh -c '[ $(ulimit -Sn) -gt 1024 ] && echo raised || ulimit -Sn'`)
		s.want("ulimit -Sn 1024; sbatch -W -Q -o out files.sh; cat out", "raised raised")
		s.want("ulimit -Sn 1024; sbatch -W -Q -o out --propagate=NOFILE files.sh; cat out", "1024 1024")
	})
	s.subtest("signals spare a task's helpers", func(s *shell) {
		s.write("task.sh", `sleep 600 & helper=$!
trap 'kill $helper; wait $helper; echo helper $?; touch warned' USR1
trap 'echo saved; exit' TERM
touch up; while :; do sleep 0.05; done`)
		s.write("job.sh", "#!/bin/bash\nsrun bash task.sh | cat\necho next")
		job := s.run("sbatch --parsable -o out -e err job.sh")
		s.waitFor("ls up", "up")
		s.run("scancel --signal=USR1 " + job)
		s.waitFor("ls warned", "warned")
		s.run("scancel " + job)
		s.waitFor("squeue -h -o %i | grep -x "+job+" || cat out", "helper 143 saved")
	})
	s.subtest("why names a rejected step", func(s *shell) {
		job := s.run("sbatch --parsable -W -o out --wrap 'srun --task-prolog=x true; true'")
		s.want("llmos why -o json "+job+" | grep -c 'a step did not run: llmos does not support --task-prolog'", "1")
		job = s.run("sbatch --parsable -W -o out --wrap 'ulimit -Sn 500; srun no-such-program; true'")
		s.want("llmos why -o json "+job+" | grep -c 'step 0 did not start.*no-such-program'", "1")
	})
	s.subtest("allocations", func(s *shell) {
		s.want(`echo hi | srun -N2 sh -c 'echo $SLURM_NODEID $(cat); exit 6' | sort; echo ${PIPESTATUS[1]}`, "0 hi 1 hi 6")
		s.want(`salloc -N2 -G3 sh -c 'srun printenv SLURM_GPUS_ON_NODE | sort'`, "1 2")
		s.want(`salloc --exclusive sh -c 'srun printenv SLURM_GPUS_ON_NODE SLURM_CPUS_ON_NODE'`, "4 2")
	})
	s.subtest("exclusive", func(s *shell) {
		job := s.run(`sbatch --parsable -W -N2 --exclusive --gres=gpu:1 -o out --wrap 'echo $SLURM_JOB_CPUS_PER_NODE $SLURM_GPUS_ON_NODE'`)
		s.want("cat out; sacct -XnP -o alloctres -j "+job+" | cut -d, -f2,3", "2(x2) 4 cpu=4,gres/gpu=8")
		s.want("sacct -XnP -o reqcpus -j "+job, "2")
		s.want("salloc --exclusive --gres=gpu:1 srun printenv SLURM_GPUS_ON_NODE SLURM_CPUS_ON_NODE", "1 2")
		s.want("srun --exclusive=user --gres=gpu:1 printenv SLURM_GPUS_ON_NODE", "1")
	})
	s.subtest("nice orders pending jobs", func(s *shell) {
		const submit = "sbatch --parsable -N2 --exclusive "
		first := s.run(submit + "--nice --wrap '" + untilGo + "'")
		s.waitFor("squeue -h -o '%t %Q %y' -j "+first, "R 50 100")
		jobs := strings.Fields(s.run("for n in 1 2 0 -1; do " + submit + `--nice=$n --wrap "echo $n >>order"; done`))
		s.run("scontrol update JobId=" + jobs[0] + " Nice=3; touch go")
		s.waitFor("cat order", "-1 0 2 1")
	})
	s.subtest("dependency on the start of an array", func(s *shell) {
		array := s.run("sbatch --parsable -a 1-3%1 --wrap '" + untilGo + "'")
		s.waitFor("squeue -h -t R -o %K -j "+array, "1")
		after := s.run("sbatch --parsable -d after:" + array + " --wrap true")
		s.run("scancel " + array + "_3")
		s.want("squeue -h -o %r -j "+after, "Dependency")
		s.run("scontrol update JobId=" + array + " ArrayTaskThrottle=2")
		s.waitFor(state(after), "COMPLETED")
		s.run("sbatch -W -d after:" + array + " --wrap 'touch go'")
		s.waitFor(state(array)+" | cut -d' ' -f1", "COMPLETED COMPLETED CANCELLED")
	})
	s.subtest("a secret overrides a shell variable", func(s *shell) {
		s.write("job.sh", "#!/bin/sh\n#SBATCH -N2\n#LLMOS secrets: {TOKEN: {secret: token, env: true}}\nprintenv TOKEN >seen\nsrun printenv TOKEN >>seen\n")
		s.run("printf stored-value | llmos secret set token")
		s.want("TOKEN=stale sbatch -W -Q job.sh; cat seen", "stored-value stored-value stored-value")
		s.run("echo 'TOKEN=own srun printenv TOKEN >>seen; " + untilGo + "' >>job.sh")
		job := s.run("sbatch --parsable --export=PATH,TOKEN=stale job.sh")
		s.waitFor("cat seen", "stored-value stored-value stored-value own own")
		s.want("TOKEN=stale srun --jobid "+job+" printenv TOKEN; touch go", "stored-value stored-value")
		s.waitFor(state(job), "COMPLETED")
	})
	s.subtest("singleton survives a cancelled job", func(s *shell) {
		jobs := strings.Fields(s.run(`for i in 1 2 3; do sbatch --parsable -J chain -d singleton --wrap '` + untilGo + `'; done`))
		s.run("scancel " + jobs[1])
		s.want("squeue -h -n chain -t PD -o '%i %r'", jobs[2]+" Dependency")
		after := s.run("sbatch --parsable -d after:" + jobs[0] + " --wrap 'touch go'")
		s.waitFor(state(jobs[2]+","+after), "COMPLETED COMPLETED")
	})
	s.subtest("changes to pending jobs", func(s *shell) {
		job := s.run("sbatch --parsable -b now+1hour -a 1-3%1 --wrap '" + untilGo + "'")
		s.run("scontrol update JobId=" + job + " StartTime=now")
		s.waitFor("squeue -h -o '%K %t %r' -j "+job, "2-3%1 PD JobArrayTaskLimit 1 R None")
		s.run("scontrol update JobId=" + job + " ArrayTaskThrottle=2")
		s.waitFor("squeue -h -o '%K %t' -j "+job, "3%2 PD 1 R 2 R")
		s.run("scancel " + job + "_3; touch go")
		s.waitFor(state(job)+" | cut -d' ' -f1", "COMPLETED COMPLETED CANCELLED")
		s.want("srun -N2 -w agent2 printenv SLURMD_NODENAME | sort", "agent1 agent2")
	})
	s.subtest("a job continues itself without a login", func(s *shell) {
		s.write("job.sh", "#!/bin/sh\necho $1$SLURM_RESTART_COUNT >>runs\n[ $SLURM_RESTART_COUNT ] || exec scontrol requeue $SLURM_JOB_ID\n[ $1 = b ] || sbatch job.sh b\n")
		s.run("sbatch job.sh a")
		s.waitFor("cat runs; squeue -h", "a a1 b b1")
	})
	s.subtest("signal before the time limit", func(s *shell) {
		s.write("job.sh", "#!/bin/bash\n#SBATCH --signal=B:TERM@600\n#LLMOS labels: {team: nlp}\ntrap 'echo warned; exit' TERM\ntouch up; sleep 600 & wait\n")
		job := s.run("sbatch --parsable -t 60 -o out job.sh")
		s.waitFor("ls up", "up")
		s.run("scontrol update JobId=" + job + " TimeLimit=10")
		s.waitFor("cat out; llmos logs "+job+"; "+state(job), "warned warned COMPLETED")
		s.want("llmos ps --output json "+job+" | grep -c '\"team\"'", "1")
	})
	s.subtest("job file fields", func(s *shell) {
		s.write("a.yaml", `{command: [bash, -c, 'trap "exit 0" USR2; touch up$RANK.$LLMOS_EPOCH; echo $LLMOS_NODE_NAME >>nodes; sleep 600 & wait'], workdir: `+s.dir+`,
  count: 2, one_per_node: true, hold: true, singleton: true, time_limit: 1h, warn_before: 10m, warn_signal: USR2}`)
		s.run("llmos run a.yaml; llmos run a.yaml")
		s.want("squeue -h -n a -o %r; llmos update a-2 --release >&2; squeue -h -n a -o %r | sort; llmos stop a-2 >&2", "JobHeldUser JobHeldUser Dependency JobHeldUser")
		s.run("llmos update a-1 --release")
		s.waitFor("sort -u nodes", "agent1 agent2")
		s.run("llmos update a-1 --requeue")
		s.waitFor("ls up?.2", "up0.2 up1.2")
		s.run("llmos update a-1 --time-limit 10m; llmos wait a-1")

		s.write("b.yaml", `{command: 'echo $CUDA_VISIBLE_DEVICES; sleep 600', whole_node: true, requeue: false}`)
		s.write("c.yaml", `{command: ['true'], after: {job: b, on: started}, start_after: 2100-01-01T00:00Z}`)
		s.run("llmos run b.yaml; llmos run c.yaml")
		s.waitFor("llmos logs b; squeue -h -n c -o %r", "0,1,2,3 BeginTime")
		s.want("llmos why c | grep -c 'may not start before 2100-01-01'; llmos stop c >&2; llmos update b --requeue 2>&1 | grep -c 'requeue disabled'", "1 1")
		node := s.run("squeue -h -n b -o %N")
		s.run("scontrol update NodeName=" + node + " State=DOWN Reason=test")
		s.waitFor("sacct -XnP -o state --name b; sinfo -Rh -o %E", "PREEMPTED test")
		s.run("scontrol update NodeName=" + node + " State=RESUME")
	})
	s.subtest("control characters", func(s *shell) {
		const text, shown = "a\x1b]0;b\a\u009b2J\b\x1b[8mé\x1b]", "a?]0;b??2J??[8mé?]"
		s.env = append(slices.Clone(s.env), "TEXT="+text)
		job := s.run(`mkdir "$TEXT"; sbatch --parsable -J "$TEXT" --comment "$TEXT" -A "$TEXT" -D "$TEXT" --wrap 'srun -J "$TEXT" sleep 600'`)
		s.waitFor("squeue -h -s -o %j -j "+job, "batch "+shown)
		s.want("squeue -h -o '%j|%k|%i' -j "+job, shown+"|"+shown+"|"+job)
		for _, script := range []string{"squeue -o %all", "squeue -O stdout:500", "sacct -P -o all", "sacct -o jobname%30", "scontrol show job", "scontrol show step",
			`scontrol show partition "$TEXT"`, `sbatch -p "$TEXT" --wrap true`, `srun "$TEXT"`, `llmos slurm check "$TEXT"`} {
			out, _, _ := s.try(script + " 2>&1")
			if strings.ContainsAny(out, "\x1b\a\b\u009b") || !strings.Contains(out, shown) {
				s.Errorf("%s printed %q, want %q and no control characters", script, out, shown)
			}
		}
		s.want(`srun printf '%s\377' "$TEXT"`, text+"\xff")
		s.want(`squeue -h -o $'\e[1m%i' -j `+job, "\x1b[1m"+job)
		s.want(`sacct -XnP --delimiter=$'\1' -o jobid,state -j `+job, job+"\x01RUNNING")
		s.run("scancel " + job)
	})
	s.subtest("bad input", func(s *shell) {
		s.write("job.sh", "#!/bin/sh\n#SBATCH -N1 --hint=x\n#SBATCH --licenses=a\na=--container-save=b; srun \\\n $a c\n")
		s.write("fields.sh", "#!/bin/sh\n#LLMOS retris: 1\n")
		for script, want := range map[string]string{
			"sbatch job.sh":                      "sbatch: error: line 3 of the batch script: llmos does not support --licenses. To limit how many jobs run, use a queue's running_max or an array's %N.",
			"sbatch -p nope --wrap true":         "sbatch: error: Batch job submission failed: invalid partition specified: nope; to list the partitions, run: llmos sinfo",
			"sbatch -N3 --wrap true":             "the job needs 3 nodes with 1 CPU each, but only 2 nodes are suitable",
			"sbatch --gres=gpu:a100 --wrap true": "no suitable node has GPUs of type a100; the available models are: H100-80GB",
			"sbatch -x nope --wrap true":         "Invalid node name specified: nope",
			"sbatch -C ib --wrap true":           "no node has the label or GPU model ib",
			"sbatch fields.sh":                   "line 2: retris",
			`printf '#!/bin/sh\r\n' | sbatch`:    "DOS line breaks",
			"llmos run job.sh":                   "to submit the script, run: llmos sbatch job.sh",
			"llmos slurm check job.sh >&2":       "job.sh:2: --hint: no effect.\njob.sh:3: --licenses: rejected. To limit how many jobs run, use a queue's running_max or an array's %N.\njob.sh:4: --container-save: rejected.",
			"touch srun; llmos slurm install .":  "srun exists and is not a link",
		} {
			if out, errs, code := s.try(script); code == 0 || out != "" || !strings.Contains(errs, want) {
				s.Errorf("%s exited with code %d and printed %q and %q, want a failure with %q", script, code, out, errs, want)
			}
		}
		s.want("srun --auto-resume=1 echo ran", "ran")
	})
}

func TestStepsSurviveLeaderKillAndAgentRestart(t *testing.T) {
	c, s := startCluster(t, 3, 2)
	s.write("job.sh", "#!/bin/bash\n#SBATCH -N2\nsrun sh -c 'touch up$SLURM_PROCID; "+untilGo+"; echo first'\nsrun echo second\n")
	job := s.run("sbatch --parsable -o out job.sh")
	s.waitFor("ls up?", "up0 up1")
	leader, err := c.Leader(c.Ctx)
	c.Must(err)
	leader.Kill()
	for _, agent := range c.Agents {
		agent.Kill()
		c.Must(agent.Start())
	}
	s.waitFor("squeue -h -s -o %j -j "+job, "batch sh")
	s.run("touch go")
	s.waitFor("sacct -nP -o state -j "+job, "COMPLETED COMPLETED COMPLETED COMPLETED")
	s.want("cat out; scontrol show job "+job+" | grep -o Restarts=.", "first first second second Restarts=0")
}

func TestLightningRequeuesItselfAndResumes(t *testing.T) {
	python := os.Getenv("LLMOS_TEST_LIGHTNING_PYTHON")
	if python == "" {
		t.Skip("make e2e-sbatch installs Lightning and runs this test")
	}
	script, err := filepath.Abs("testdata/lightning_requeue.py")
	if err != nil {
		t.Fatal(err)
	}
	_, s := startCluster(t, 1, 2)
	job := s.run("GLOO_SOCKET_IFNAME=lo sbatch --parsable -N2 --ntasks-per-node=1 -t 60 --signal=USR1@600 -o out --open-mode=append --wrap 'srun " + python + " " + script + "'")
	defer func() { t.Log(s.run("cat out")) }()
	s.waitFor("ls trained.0 trained.1", "trained.0 trained.1")
	s.run("scontrol update JobId=" + job + " TimeLimit=10") // the signal is due at once
	s.waitFor("scontrol show job "+job+" | grep -o Restarts=.", "Restarts=1")
	s.run("scontrol update JobId=" + job + " TimeLimit=60")
	s.waitFor("sacct -XnP -o state -j "+job, "COMPLETED")
	s.want("grep -o 'attempt . rank . of 2 resumed: [A-Za-z]*' out | sort", "attempt 0 rank 0 of 2 resumed: False attempt 0 rank 1 of 2 resumed: False "+
		"attempt 1 rank 0 of 2 resumed: True attempt 1 rank 1 of 2 resumed: True")
}
