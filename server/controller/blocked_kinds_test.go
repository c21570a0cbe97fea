package controller

import (
	"reflect"
	"slices"
	"testing"

	"llmos/server/scheduler"
)

// TestJobDifferingInAnySchedulingFieldTriggersSchedulingPass checks that a job that differs from a
// blocked job in any scheduling field triggers a pass. A new field of scheduler.Job fails this test
// until it is either compared or listed here as irrelevant.
func TestJobDifferingInAnySchedulingFieldTriggersSchedulingPass(t *testing.T) {
	job := func() scheduler.Job {
		return scheduler.Job{ID: "a-1", Queue: "q", Roles: []scheduler.Role{{Name: "w", Count: 1}}}
	}
	w := blockedKindsAfterPass(&scheduler.Plan{}, []scheduler.Job{job()}, false)
	if same := job(); !w.canSkipPass(&same) {
		t.Fatal("canSkipPass() = false for a job equal to the blocked job, want true")
	}
	ignored := []string{"ID", "Submit", "Ordinal", "WaitedMS", "Attempt", "Index", "More", "Name"}
	try := func(field reflect.StructField, change func(j *scheduler.Job) reflect.Value) {
		j := job()
		if v := change(&j).FieldByIndex(field.Index); !setToDifferentValue(v) {
			t.Fatalf("setToDifferentValue() cannot change the field %s, want support for its type", field.Name)
		}
		if got, want := w.canSkipPass(&j), slices.Contains(ignored, field.Name); got != want {
			t.Errorf("canSkipPass() for a job with another %s = %t, want %t", field.Name, got, want)
		}
	}
	for _, f := range reflect.VisibleFields(reflect.TypeFor[scheduler.Job]()) {
		try(f, func(j *scheduler.Job) reflect.Value { return reflect.ValueOf(j).Elem() })
	}
	for _, f := range reflect.VisibleFields(reflect.TypeFor[scheduler.Role]()) {
		if f.Name != "Task" {
			try(f, func(j *scheduler.Job) reflect.Value { return reflect.ValueOf(&j.Roles[0]).Elem() })
		}
	}
	for _, f := range reflect.VisibleFields(reflect.TypeFor[scheduler.TaskRequest]()) {
		try(f, func(j *scheduler.Job) reflect.Value { return reflect.ValueOf(&j.Roles[0].Task).Elem() })
	}
}

// setToDifferentValue changes v to a different value and reports whether it could.
func setToDifferentValue(v reflect.Value) (changed bool) {
	switch v.Kind() {
	case reflect.String:
		v.SetString(v.String() + "x")
	case reflect.Int32, reflect.Int64:
		v.SetInt(v.Int() + 1)
	case reflect.Uint32, reflect.Uint64:
		v.SetUint(v.Uint() + 1)
	case reflect.Float64:
		v.SetFloat(v.Float() + 1)
	case reflect.Bool:
		v.SetBool(!v.Bool())
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
	case reflect.Slice:
		v.Set(reflect.Append(v, reflect.New(v.Type().Elem()).Elem()))
	case reflect.Struct:
		return setToDifferentValue(v.Field(0))
	default:
		return false
	}
	return true
}

// TestSchedulingPassIsNotSkippedAfterInconclusivePass covers passes that placed a job, were
// truncated or left elastic jobs running. Such a pass does not prove that an identical new job
// would be blocked.
func TestSchedulingPassIsNotSkippedAfterInconclusivePass(t *testing.T) {
	job := scheduler.Job{Roles: []scheduler.Role{{Count: 1}}}
	for _, plan := range []*scheduler.Plan{{Placements: make([]scheduler.Placement, 1)}, {PreemptionLimited: true}, {Truncated: true}} {
		if w := blockedKindsAfterPass(plan, []scheduler.Job{job}, false); w.canSkipPass(&job) {
			t.Errorf("canSkipPass() after the plan %+v = true, want false", plan)
		}
	}
	if w := blockedKindsAfterPass(&scheduler.Plan{}, []scheduler.Job{job}, true); w.canSkipPass(&job) {
		t.Error("canSkipPass() with a running elastic job = true, want false")
	}
}
