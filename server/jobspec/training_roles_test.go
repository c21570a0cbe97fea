package jobspec

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
)

func TestOnlyRolesWithFrameworkOrLauncherTrain(t *testing.T) {
	const engine, torchrun = "{name: engine, command: serve}", "{name: trainer, command: torchrun t.py}"
	for _, c := range []struct{ top, roles, want string }{
		{"", engine + "," + torchrun, "pytorch: trainer (engine)"},
		{"framework: pytorch", engine + "," + torchrun, "pytorch: trainer (engine)"},
		{"framework: pytorch", engine + ",{name: b, command: x}", "pytorch: engine b"},
		{"framework: pytorch", "{name: a, command: x, framework: none}," + engine, "pytorch: engine (a)"},
		{"framework: none", engine + "," + torchrun, "none: engine trainer"},
		{"", engine + ",{name: b, command: x}", ": engine b"},
		{"", torchrun + ",{name: b, command: accelerate launch t.py}", "pytorch: trainer b"},
		{"", engine + "," + torchrun + ",{name: b, command: x, framework: pytorch}", "pytorch: trainer b (engine)"},
		{"", engine + ",{name: b, command: torchrun t.py, framework: none}", ": engine b"},
		{"", engine + ",{name: b, command: fabric run t.py}", ": b (engine)"},
		{"", engine + ",{name: b, command: x, framework: jax}", "jax: b (engine)"},
		{"", engine + ",{name: worker, command: x, framework: tensorflow}", "tensorflow: worker+tensorflow (engine)"},
		{"", engine + ",{name: b, command: mpirun x, count: 2}", "mpi: b+mpi (engine)"},
		{"", engine + ",{name: b, command: mpirun x}", ": engine b"},
		{"", "{command: x, framework: jax}", "jax: worker"},
		{"service: 1", "{name: front, command: x, ports: [http]}," + torchrun, "pytorch: (front+http) trainer+rendezvous"},
	} {
		file := "name: j\nroles: [" + c.roles + "]\n" + c.top
		spec, err := Parse("j.yaml", []byte(file))
		if err != nil {
			t.Errorf("Parse(%s) failed: %v", file, err)
			continue
		}
		SeparateAuxiliaryRoles(spec)
		got := FrameworkName(spec.Framework) + ":"
		for _, r := range spec.Roles {
			text := strings.Join(append([]string{r.Name}, r.Ports...), "+")
			if r.Auxiliary {
				text = "(" + text + ")"
			}
			got += " " + text
		}
		if got != c.want {
			t.Errorf("job file %s\nhas the framework and roles %q, want %q", file, got, c.want)
		}
		name, text, err := Format(spec)
		if err != nil {
			t.Fatalf("Format() of the spec from %s failed: %v", file, err)
		}
		again, err := Parse(name, text)
		if err != nil {
			t.Fatalf("Parse() of the formatted job file %s failed: %v", text, err)
		}
		if SeparateAuxiliaryRoles(again); !proto.Equal(again, spec) {
			t.Errorf("job file %s\nresubmitting the stored spec produced %v, want %v", file, again, spec)
		}
	}
}
