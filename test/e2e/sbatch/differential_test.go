package sbatch

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"llmos/test/harness/wait"
)

// To record new answers, run the test with -record as root on the login node of a Slurm 22.05 cluster
// with accounting. The cluster needs the account team, and the partition main with three nodes, each
// with 2 CPUs and 4 GPUs. The test's temporary directory must be shared with the nodes.
var record = flag.Bool("record", false, "record the answers of the Slurm commands in PATH")

const (
	answersFile  = "testdata/slurm-22.05.txt"
	combinations = 200
)

// A combination is one job with one step, and the formats in which the job is shown.
type combination struct{ job, step, squeue, sacct string }

func (c combination) String() string {
	return fmt.Sprintf("sbatch %s; srun %s; squeue %s; sacct %s", c.job, c.step, c.squeue, c.sacct)
}

func newCombination(r *rand.Rand) (c combination) {
	pick := func(choices ...string) string { return choices[r.IntN(len(choices))] }
	some := func(n int, separator string, item func() string) string {
		items := make([]string, n)
		for i := range items {
			items[i] = item()
		}
		return strings.Join(items, separator)
	}
	size := pick("", "-N1", "-N2", "--nodes=3", "-N4", "-n1", "-n2", "--ntasks=3", "-n5", "-N2 -n2", "-N2 -n3", "-N2 -n4", "-N3 -n4", "-N3 -n2", "-N2 --ntasks-per-node=1",
		"-N2 --ntasks-per-node=2", "-N3 --tasks-per-node 2", "--ntasks-per-node=2", "-n4 --ntasks-per-node=2", "-N2 -n6 -O", "-c2", "-N2 -c2", "-n3 -c2", "-N2 -n2 -c1")
	gpus := []string{"", "", "", "--gres=gpu", "--gres=gpu:2", "--gres=gpu:4", "--gres=gpu:5", "--gpus-per-node=1", "--gpus-per-node 3", "-G4"}
	if strings.Contains(" "+size, " -n") {
		gpus = append(gpus, "--gpus-per-task=1", "--gpus-per-task=2")
	}
	c.job = strings.Join(strings.Fields(strings.Join([]string{size, pick(gpus...),
		pick("--mem=100", "--mem=1G", "--mem-per-cpu=512M", "--mem-per-cpu=1GB"),
		pick("-t 5", "-t 90", "--time=1:30", "-t 2:00:00", "--time=1-2", "-t 3-04:05:06"),
		pick("-J a", "-J train.v2", "--job-name=a-name-of-24-characters!"),
		pick("", "", "", "--comment=note", "--qos=normal", "--array=3", "--no-requeue"),
	}, " ")), " ")
	c.step = pick("", "", "", "", "-l", "-N1 -n1", "-n1", "-n2", "-N1 -n2", "-N2 -n2", "-N1 -n1 --exact", "-N1 -n1 -c1", "-N1 -n1 -r1", "-m cyclic", "--overlap", "-n9", "-N1 -n3 -O",
		"-N1 -n1 --gres=none", "-N1 -n1 --gres=gpu:1", "-J step", "--export=ALL,SLURM_EXTRA=1")
	if r.IntN(2) == 0 {
		c.squeue = "-o '" + some(4, pick("|", " ", ","), func() string {
			return "%" + pick("", "", "3", ".3", "12", ".12") + pick(strings.Split("a b C D j k K l m P q r t T E v", " ")...)
		}) + "'"
	} else if r.IntN(2) == 0 {
		c.squeue = "-O " + some(3, ",", func() string {
			return pick("name", "State", "numnodes", "NumCPUs", "timelimit", "partition", "statecompact", "account", "numtasks", "minmemory") + pick("", ":6", ":.14")
		})
	} else {
		c.sacct = pick("", "-n", "-P", "-p", "-nP") + " -X -o " + some(4, ",", func() string {
			return pick("JobName", "state", "ExitCode", "NNodes", "AllocCPUS", "ncpus", "Partition", "Account", "Timelimit", "TimelimitRaw", "ReqMem", "AllocTRES", "Comment") + pick("", "", "%5", "%-9", "%40")
		})
	}
	return c
}

// probeScript prints a job's variables, the variables of each task of a step, and squeue's answer. It
// omits what differs between any two clusters, and the variables that describe Slurm's own daemons.
const probeScript = `#!/bin/bash
cat >show <<'END'
#!/bin/bash
for name in ${!SLURM*}; do
	case ${name#SLURM_} in
	*JOB_ID|JOBID|*NODELIST|SLURMD_NODENAME|CLUSTER_NAME|SUBMIT_*|JOB_USER|JOB_?ID) line="$line ${name#SLURM_}" ;;
	CONF|*TASK_PID|TOPOLOGY*|WORKING_CLUSTER|PRIO_PROCESS|NODE_ALIASES|SRUN_COMM*|LAUNCH*|STEP_LAUNCHER_PORT|UMASK|*PACK_GROUP_0|SLURMD_TRES_BIND) ;;
	*) line="$line ${name#SLURM_}=${!name}" ;;
	esac
done
for host in $HOSTS; do [ $host = $SLURMD_NODENAME ] && break; node=$((node + 1)); done
echo "$SLURM_PROCID on node ${node:-0} with GPUs [$CUDA_VISIBLE_DEVICES]:$line"
END
export HOSTS=$(scontrol show hostnames)
bash show
srun %s bash show 2>/dev/null | sort -n
echo "srun: ${PIPESTATUS[0]}"
[ -z "%s" ] || squeue -j $SLURM_JOB_ID %[2]s
`

// submit returns the job's number, or "" if the job is rejected.
func (c combination) submit(s *shell, i int) string {
	s.write(fmt.Sprint(i, ".sh"), fmt.Sprintf(probeScript, c.step, c.squeue))
	out, _, _ := s.try(fmt.Sprintf("mkdir %d; sbatch --parsable -p main -A team -D %[1]d -o out %s %[1]d.sh", i, c.job))
	return strings.TrimSpace(out)
}

func (c combination) answer(s *shell, i int, job string) string {
	if job == "" {
		return "rejected\n"
	}
	s.waitFor("sacct -XnP -o state -j "+job, "COMPLETED")
	out, err := os.ReadFile(filepath.Join(s.dir, fmt.Sprint(i), "out"))
	if err != nil {
		s.Fatal(err)
	}
	if c.sacct != "" {
		text, _, _ := s.try("sacct -j " + job + " " + c.sacct)
		out = append(out, text...)
	}
	return string(out)
}

// knownDifferences explains the combinations on which llmos differs from Slurm, by their index.
var knownDifferences = map[int]string{71: fewerTasks, 192: fewerTasks, 87: noGPUs, 171: noGPUs, 193: noGPUs}

const (
	fewerTasks = "Slurm rejects a plain step in a job with --gpus whose --nodes exceeds --ntasks; llmos runs the step"
	noGPUs     = "Slurm rejects --gres=none in a job with --gpus-per-node; llmos runs the step without GPUs"
)

func TestMatchesSlurm(t *testing.T) {
	r, all := rand.New(rand.NewPCG(78, 78)), make([]combination, combinations)
	for i := range all {
		all[i] = newCombination(r)
	}
	if *record {
		recordAnswers(&shell{T: t, dir: t.TempDir()}, all)
		return
	}
	_, s := startCluster(t, 1, 3)
	data, err := os.ReadFile(answersFile)
	if err != nil {
		t.Fatal(err)
	}
	answers, jobs := strings.Split(string(data), "### ")[1:], make([]string, len(all))
	for i, c := range all {
		jobs[i] = c.submit(s, i)
	}
	for i, c := range all {
		got := c.String() + "\n" + c.answer(s, i, jobs[i])
		if reason, isKnown := knownDifferences[i]; isKnown && got == answers[i] {
			t.Errorf("combination %d matches Slurm, so delete the known difference %q", i, reason)
		} else if !isKnown && got != answers[i] {
			t.Errorf("combination %d: %s\n%s", i, c, describeDifference(got, answers[i]))
		}
	}
	if len(knownDifferences) > combinations/20 {
		t.Errorf("%d of %d combinations differ from Slurm, want at most 5%%", len(knownDifferences), combinations)
	}
}

func recordAnswers(s *shell, all []combination) {
	var answers strings.Builder
	var jobs []string
	for i, c := range all { // one job at a time, so that every job gets the first GPUs
		job := c.submit(s, i)
		wait.For(s.T, "the end of the job", func() bool {
			reason := s.run("squeue -h -o %r")
			if strings.HasPrefix(reason, "Partition") { // Slurm keeps a job that is too large for its partition pending forever
				s.run("scancel " + job)
				job = ""
			}
			return reason == ""
		})
		jobs = append(jobs, job)
	}
	for i, c := range all {
		if jobs[i] != "" { // the accounting database learns of a job's start after its end
			s.waitFor("sacct -XnP -o partition -j "+jobs[i], "main")
		}
		fmt.Fprintf(&answers, "### %s\n%s", c, c.answer(s, i, jobs[i]))
	}
	if err := os.WriteFile(answersFile, []byte(answers.String()), 0o644); err != nil {
		s.Fatal(err)
	}
}

// describeDifference returns the words in which the first differing line differs.
func describeDifference(got, want string) string {
	gotLines, wantLines := strings.Split(got, "\n"), strings.Split(want, "\n")
	i := 0
	for i < min(len(gotLines), len(wantLines))-1 && gotLines[i] == wantLines[i] {
		i++
	}
	only := func(line, other string) string {
		if !strings.Contains(line, " on node ") {
			return line
		}
		return strings.Join(slices.DeleteFunc(strings.Fields(line), func(word string) bool { return slices.Contains(strings.Fields(other), word) }), " ")
	}
	return fmt.Sprintf("line %d has %q, and Slurm's has %q", i, only(gotLines[i], wantLines[i]), only(wantLines[i], gotLines[i]))
}
