package jobspec

import (
	"fmt"
	"testing"

	"llmos/proto/subjobs"
)

func TestInnerJobsInheritOnlyCodeAndEnvironment(t *testing.T) {
	const uploaded = "inputs: [{artifact: src, use: code}, {artifact: venv, use: environment}, {artifact: data}]"
	for _, c := range []struct{ owner, inner, want string }{
		{"workdir: /project", "", "/project"},
		{"workdir: /project", "workdir: /own", "/own"},
		{"workdir: /project", "image: vllm", ""},
		{"workdir: /project", "code: shared", ""},
		{"workdir: /app, image: torch", "", ""},
		{uploaded, "", " src venv"},
		{uploaded, "requirements: none", " src"},
		{uploaded, "setup: make", " src"},
		{uploaded, "inputs: [{artifact: own, use: code}]", " own"},
		{uploaded, "user: other", " src"},
		{uploaded, "image: vllm", ""},
	} {
		file := fmt.Sprintf("{name: a, command: x, env: {A: b}, secrets: {T: token}, may: [submit], mounts: [/data], %s,\n"+
			"services: [{name: s, command: x, %s}], checkpoint: {path: out, each: {command: x, %[2]s}}}", c.owner, c.inner)
		spec, err := Parse("a.yaml", []byte(file))
		if err != nil {
			t.Fatalf("Parse(%s) failed: %v", file, err)
		}
		for field, inner := range subjobs.All(spec) {
			derived := subjobs.Derive(spec, inner)
			role := derived.Roles[0]
			got := role.Workdir
			for _, in := range role.Inputs {
				got += " " + in.Artifact.Name
			}
			if got != c.want || len(role.Env)+len(role.Secrets)+len(role.Mounts)+len(derived.May) > 0 {
				t.Errorf("case %+v: %s is %v", c, field, derived)
			}
		}
		if _, _, err := Format(spec); err != nil {
			t.Errorf("case %+v: Format() failed: %v", c, err)
		}
	}
}

func TestEvaluationInheritsPriorityUnlessItSetsOne(t *testing.T) {
	for fields, want := range map[string]int32{"": 20, "priority: normal": 50, "priority: 0": 0} {
		spec, err := Parse("a.yaml", []byte("command: x\ncheckpoint: {path: out, each: {command: x, "+fields+"}}\npriority: 20"))
		if err != nil {
			t.Fatal(err)
		}
		if got := spec.EachCheckpoint.Priority; got != want {
			t.Errorf("the evaluation with %q has the priority %d, want %d", fields, got, want)
		}
		if _, _, err := Format(spec); err != nil {
			t.Errorf("Format() with %q failed: %v", fields, err)
		}
	}
}

func TestEvaluationWithRelativeOutputsInheritsNoAbsoluteWorkdir(t *testing.T) {
	spec, err := Parse("a.yaml", []byte("{command: x, workdir: /project, checkpoint: {path: out, each: {command: x, outputs: [{path: scores, artifact: scores}]}}}"))
	if err != nil {
		t.Fatal(err)
	}
	if got := spec.EachCheckpoint.Roles[0].Workdir; got != "" {
		t.Errorf("the evaluation has the working directory %q, want a private directory", got)
	}
}
