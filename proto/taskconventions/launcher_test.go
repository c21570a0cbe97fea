package taskconventions

import "testing"

func TestDetectsMPIAndTorchrunCommands(t *testing.T) {
	shell := func(text string) []string { return []string{"/bin/sh", "-c", text} }
	for _, c := range []struct {
		command       []string
		mpi, torchrun bool
	}{
		{nil, false, false},
		{shell(""), false, false},
		{[]string{"mpirun", "./a.out"}, true, false},
		{[]string{"/opt/openmpi/bin/mpiexec", "-np", "4", "./a.out"}, true, false},
		{shell("OMP_NUM_THREADS=1 exec mpirun ./a.out > out"), true, false},
		{shell("cd /data && mpirun ./a.out"), false, false},
		{[]string{"env", "OMP_NUM_THREADS=1", "mpirun", "./a.out"}, true, false},
		{[]string{"/usr/bin/env", "NOTE=two words", "torchrun", "train.py"}, false, true},
		{shell("env OMP_NUM_THREADS=1 torchrun train.py"), false, true},
		{[]string{"env"}, false, false},
		{[]string{"python", "mpirun.py"}, false, false},
		{[]string{"torchrun", "train.py"}, false, true},
		{shell("torchrun --standalone train.py"), false, true},
		{[]string{"/venv/bin/python3.11", "-u", "-m", "torch.distributed.run", "train.py"}, false, true},
		{[]string{"python", "-m", "torch.distributed.launch", "train.py"}, false, true},
		{[]string{"/venv/bin/accelerate", "launch", "train.py"}, false, true},
		{[]string{"accelerate", "env"}, false, false},
		{[]string{"python", "-m", "accelerate.commands.launch", "train.py"}, false, true},
		{[]string{"python", "-m", "train", "torch.distributed.run"}, false, false},
		{[]string{"echo", "-m", "torch.distributed.run"}, false, false},
		{[]string{"python", "train.py", "-m"}, false, false},
	} {
		if mpi, torchrun := IsMPICommand(c.command), IsTorchrunCommand(c.command); mpi != c.mpi || torchrun != c.torchrun {
			t.Errorf("command %q: IsMPICommand() = %v and IsTorchrunCommand() = %v, want %v and %v", c.command, mpi, torchrun, c.mpi, c.torchrun)
		}
	}
}

func TestDetectsShellRedirectionInCommand(t *testing.T) {
	for _, c := range []struct {
		command []string
		want    bool
	}{
		{[]string{"mpirun", "./a.out", ">", "out"}, false},
		{[]string{"sh", "-c", "mpirun ./a.out"}, false},
		{[]string{"sh", "-c", "mpirun ./a.out > out"}, true},
		{[]string{"sh", "-c", "mpirun ./a.out | tee out"}, true},
	} {
		if got := MayRedirectOutput(c.command); got != c.want {
			t.Errorf("MayRedirectOutput(%q) = %v, want %v", c.command, got, c.want)
		}
	}
}
