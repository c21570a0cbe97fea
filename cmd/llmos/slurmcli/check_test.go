package slurmcli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestCheckScript(t *testing.T) {
	const (
		clean    = "llmos accepts the script"
		rejected = "--bcast: rejected"
	)
	for _, test := range []struct{ body, want string }{
		{`srun python x.py --bcast`, clean},
		{`echo srun --bcast; command -v docker`, clean},
		{`a=--bcast; a=-l; (a=--bcast); srun $a x`, clean},
		{`a=-l; f() { local a=--bcast; }; f; srun $a x`, clean},
		{`a=(); srun "${a[@]}" -J "" --auto-resume=1 x`, clean},
		{`export SLURM_MPI_TYPE=cray; srun --mpi=pmix x`, clean},
		{"#SBATCH -N2 --exclusive\nsrun -n16 --gpus-per-node=8 x", clean},
		{`a=(-J "b c"); a+=(--bcast); srun "${a[@]}" x`, rejected},
		{`a=(); srun "${a[@]}" --bcast x`, rejected},
		{"a=\"srun \\\n --bcast\"; $a x", "job:3: " + rejected},
		{`if y; then a=--bcast; else a=-l; fi; srun $a x`, rejected},
		{`case $1 in y) a=--bcast;; *) a=-l;; esac; srun $a x`, rejected},
		{`for a in -l --bcast; do srun $a x; done`, rejected},
		{`f() { srun "$@"; }; f --bcast x`, rejected},
		{`f() { srun --bcast x; }`, rejected},
		{`srun ${A:---bcast} x`, rejected},
		{`time timeout 5m env A=b srun --bcast x | tee y &`, rejected},
		{`a=$(eval "srun --bcast x")`, rejected},
		{`trap 'bash -ec "srun --bcast x"' EXIT`, rejected},
		{`srun -m plane=1 x`, "rejected: llmos does not support --distribution"},
		{`srun --gpu-bind=mask_gpu:1 x`, "rejected: llmos does not support --gpu-bind"},
		{`SLURM_MPI_TYPE=cray srun x`, "rejected: llmos does not support --mpi"},
		{`srun --container-image=$I --container-mounts=a x`, "rejected: invalid mount"},
		{"#LLMOS image: a\nsrun --container-image=b x", "rejected: --container-image"},
		{`srun x : -n1 y`, "rejected: llmos does not support heterogeneous"},
		{`scontrol reboot`, "rejected: llmos does not support scontrol"},
		{`srun enroot start x`, "enroot: rejected"},
		{"a=<token>\nsrun --bcast x", rejected},
		{`a=; y && a=2; [ "$a" ] && srun -n "$a" x`, "warning: the command fails with some values"},
		{`srun --mpi=cray x ${A:-b}`, "rejected: llmos does not support --mpi"},
		{`sudo x`, "blocks sudo"},
		{`sbcast a b`, "sbcast: rejected"},
		{`srun apptainer exec a x`, "nested_containers: true"},
		{"#SBATCH --exclusive=user\nsrun --gpus=2 x", "warning: the step needs more"},
		{"#SBATCH -N2\nsrun -N3 x", "warning: the step needs more"},
		{`srun -n $((N * 2)) x`, "not checked: a value of --ntasks"},
		{`for n in {1..2}; do srun -n$n x; done`, "not checked: a value of --ntasks"},
		{`a=-l; read a; srun $a x`, "not checked: an argument"},
		{`$LAUNCH x`, "not checked: a command"},
		{`. env.sh`, "not checked: the commands in the file env.sh"},
		{`xargs srun`, "not checked: srun"},
		{"cat >y <<E\nsrun x\nE", "not checked: srun"},
		{`if`, "not checked: cannot read"},
		{`f() { f; f; f; }; f`, "too complex"},
		{"a=x;" + strings.Repeat("a=$a$a;", 64) + "$a", "not checked: a command"},
	} {
		path := filepath.Join(t.TempDir(), "job")
		if err := os.WriteFile(path, []byte("#!/bin/bash\n"+test.body+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		lines, ok := CheckScript("job", path)
		report := strings.Join(lines, "\n")
		wantOK := !strings.Contains(test.want, "rejected")
		if ok != wantOK || !strings.Contains(report, test.want) || strings.Contains(report, clean) != (test.want == clean) {
			t.Errorf("%s: got %t, want %t and %q in:\n%s", test.body, ok, wantOK, test.want, report)
		}
	}
}
