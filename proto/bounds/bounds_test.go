package bounds_test

import (
	"bytes"
	"fmt"
	"runtime"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"llmos/proto/bounds"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/requestfields"
)

func TestEveryRequestFieldDeclaresItsLimits(t *testing.T) {
	visited := map[protoreflect.FullName]bool{}
	for _, method := range requestfields.Methods() {
		counted := map[protoreflect.Descriptor]int{}
		for _, limit := range requestfields.Limits(method.Input(), visited) {
			if limit.Max == 0 {
				t.Errorf("%s of %s has no limit; see proto/llmos/v1/limits.proto", limit, method.FullName())
			}
			counted[limit.Field().Parent()] = countListsAndMessages(limit.Field().ContainingMessage())
		}
		for message, n := range counted {
			if n > bounds.MaxCountedFields {
				t.Errorf("%s has %d lists and messages, want at most %d", message.FullName(), n, bounds.MaxCountedFields)
			}
		}
	}
}

func countListsAndMessages(m protoreflect.MessageDescriptor) (n int) {
	for i := range m.Fields().Len() {
		if field := m.Fields().Get(i); field.IsList() || field.Message() != nil {
			n++
		}
	}
	return n
}

func marshal(t *testing.T, m proto.Message) []byte {
	t.Helper()
	data, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return data
}

func wantLimitError(t *testing.T, err error, text string) {
	t.Helper()
	if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_LIMIT || !strings.Contains(err.Error(), text) || len(err.Error()) > 1000 {
		t.Errorf("got the error %.1100v, want a short limit error with %q", err, text)
	}
}

func TestErrorNamesFieldSizeAndLimit(t *testing.T) {
	long := strings.Repeat("x", 1<<20+1)
	for want, m := range map[string]proto.Message{
		"node_id is 1048577 bytes long; the limit is 4096":                     &pb.FetchContentRequest{NodeId: long},
		"spec.roles[1].command[2] is 1048577 bytes long; the limit is 1048576": &pb.PlanJobRequest{Spec: &pb.JobSpec{Roles: []*pb.RoleSpec{{}, {Command: []string{"a", "b", long}}}}},
		"labels is 1048577 bytes long":                                         &pb.JobSpec{Labels: map[string]string{"key": long}},
		"node_ids has 1000000 entries; the limit is 65536":                     &pb.Reservation{NodeIds: make([]string, 1_000_000)},
		"offsets has 70000 entries":                                            &pb.ReadLogsRequest{Offsets: make([]int64, 70_000)},
	} {
		into := m.ProtoReflect().New().Interface()
		wantLimitError(t, bounds.Unmarshal(marshal(t, m), into), want)
		if proto.Size(into) != 0 {
			t.Errorf("Unmarshal() decoded the request for which it returned %q", want)
		}
	}
}

func TestCountsInJSON(t *testing.T) {
	fits := &pb.PlanJobRequest{Spec: &pb.JobSpec{Labels: map[string]string{"roles": "[{"}, Roles: []*pb.RoleSpec{{Command: []string{"]"}}, {}}}}
	desc := fits.ProtoReflect().Descriptor()
	if err := bounds.CheckJSONCounts([]byte(protojson.Format(fits)), desc); err != nil {
		t.Errorf("CheckJSONCounts() = %v, want nil", err)
	}
	inputs := strings.Repeat("{},", 4999) + "{}"
	for _, format := range []string{`{"spec": {"generateName": "a", "labels": {"a": "b"}, "after": null, "roles": [{}, {"inputs": [%s]}]}}`, `{"spec": {"roles": [{}, {"inputs": [%s`} {
		wantLimitError(t, bounds.CheckJSONCounts(fmt.Appendf(nil, format, inputs), desc), "spec.roles[1].inputs has 5000 entries")
	}
}

func TestListThatIsSplitOverSeveralMessagesIsCounted(t *testing.T) {
	part := marshal(t, &pb.PlanJobRequest{Spec: &pb.JobSpec{Roles: make([]*pb.RoleSpec, 3000)}})
	wantLimitError(t, bounds.Unmarshal(bytes.Repeat(part, 2), &pb.PlanJobRequest{}), "spec.roles has 6000 entries")
}

func TestEmptyEntriesAreRejectedBeforeTheyUseMemory(t *testing.T) {
	request := &pb.SubmitJobsRequest{}
	for range 250 {
		request.Jobs = append(request.Jobs, &pb.SubmitJobRequest{Spec: &pb.JobSpec{Roles: make([]*pb.RoleSpec, 4000)}})
	}
	data := marshal(t, request)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	err := bounds.Unmarshal(data, &pb.SubmitJobsRequest{})
	runtime.ReadMemStats(&after)
	wantLimitError(t, err, "jobs.spec.roles and the other lists")
	if used := after.TotalAlloc - before.TotalAlloc; used > uint64(len(data)) {
		t.Errorf("Unmarshal() allocated %d bytes, want less than the %d of the request", used, len(data))
	}
}

func TestDeepNestingIsRejected(t *testing.T) {
	condition := &pb.Expr{}
	for range 1000 {
		condition = &pb.Expr{Expr: &pb.Expr_Not{Not: condition}}
	}
	wantLimitError(t, bounds.Check(condition), "levels deep")
}
