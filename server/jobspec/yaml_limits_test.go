package jobspec

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

// aliasedServices returns a list of services with 64 roles each. All roles are aliases of one role,
// which has 380 environment variables whose names start with prefix.
func aliasedServices(count int, prefix string) string {
	var env strings.Builder
	for i := range 380 {
		fmt.Fprintf(&env, "%s%d: x, ", prefix, i)
	}
	roles := "[&r {name: a, command: x, env: {" + env.String() + "}}" + strings.Repeat(", *r", 63) + "]"
	return "[&s {name: s, roles: " + roles + "}" + strings.Repeat(", *s", count-1) + "]"
}

func TestFilesWithTooManyAliasedValuesAreRejected(t *testing.T) {
	text := []byte("command: x\nservices: &all " + aliasedServices(16, "V") + "\ncheckpoint: {each: {services: *all}}\n")
	const want = "line 3: the YAML aliases up to this line expand to 786142 values; the limit is 400000 " +
		"(hint: use fewer aliases (*name), especially inside values that other aliases repeat)"
	if _, err := Parse("job.yaml", text); err == nil || err.Error() != want {
		t.Errorf("Parse() = %v, want %s", err, want)
	}
	if _, err := ParseQueues("queues.yaml", text); err == nil || err.Error() != want {
		t.Errorf("ParseQueues() = %v, want %s", err, want)
	}
}

// TestLargestJobCanUseAliases parses a job near the size limit whose arguments are as short as
// possible.
func TestLargestJobCanUseAliases(t *testing.T) {
	text := "roles:\n- {name: r0, command: &c [" + strings.Repeat("x,", 4000) + "]}\n"
	for i := 1; i < 64; i++ {
		text += fmt.Sprintf("- {name: r%d, command: *c}\n", i)
	}
	if _, err := Parse("job.yaml", []byte(text)); err != nil {
		t.Errorf("Parse() = %v, want nil", err)
	}
}

func TestRepeatedErrorsStopTheChecks(t *testing.T) {
	invalidNames := aliasedServices(16, "-")
	invalidTypes := strings.ReplaceAll(aliasedServices(16, "V"), ": x, ", ": [], ")
	for _, services := range []string{invalidNames, invalidTypes} {
		d := &decoder{path: "job.yaml", lines: map[string]int{}}
		root := d.parseTree([]byte("command: x\nservices: " + services))
		if root == nil {
			t.Fatalf("parseTree() failed: %v", d.sortedErrors())
		}
		spec := d.decodeJob(root)
		vl := &validator{}
		vl.checkJob(spec)
		if got := max(len(d.errs), len(vl.errs)); got < maxCollectedErrors || got > 2*maxCollectedErrors {
			t.Errorf("the checks collected %d errors, want %d to %d", got, maxCollectedErrors, 2*maxCollectedErrors)
		}
	}
}

func TestJobNestedInCheckpointEachIsNotDecoded(t *testing.T) {
	text := "command: x\ncheckpoint: {path: o, each: {command: x, checkpoint: {path: o, each: {unknown: x}}}}"
	const want = "the job for each checkpoint cannot have the field checkpoint"
	_, err := Parse("job.yaml", []byte(text))
	var list ErrorList
	if !errors.As(err, &list) || len(list) != 1 || list[0].Fault.Message != want {
		t.Errorf("Parse() = %v, want only the error %q", err, want)
	}
}
