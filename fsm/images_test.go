package fsm

import (
	"fmt"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// imageScenario places single tasks on one node, and reports their images.
type imageScenario struct {
	*scenario
	t     *testing.T
	ports int
}

func newImageScenario(t *testing.T) *imageScenario {
	s := &imageScenario{scenario: newScenario(t), t: t, ports: 20000}
	s.run("init c-1", "node n-a cpu=64000")
	return s
}

func (s *imageScenario) run(lines ...string) {
	s.t.Helper()
	for _, line := range lines {
		if out := s.runLine(line); len(out) < 2 || out[:2] != "ok" {
			s.t.Fatalf("%s: %s", line, out)
		}
	}
}

// resolve places a job, and reports that its task has found a digest.
func (s *imageScenario) resolve(job, digest string) {
	s.t.Helper()
	s.ports += 2
	ports := ""
	if s.fsm.State().Job(job).Replica != nil {
		ports = fmt.Sprintf("//%d+%d", s.ports, s.ports+1)
	}
	s.run(fmt.Sprintf("plan %s 1 n-a%s", job, ports))
	const report = `command report_tasks{node_id:"n-a" reports{task_id:"%s.e1.r0" epoch:1 state:TASK_STATE_ASSIGNED image{reference:%q}}}`
	s.run(fmt.Sprintf(report, job, "app@"+digest))
}

func (s *imageScenario) check(job, digest string) {
	s.t.Helper()
	st := s.fsm.State()
	var want *pb.FoundImage
	if digest != "" {
		want = &pb.FoundImage{Reference: "app@" + digest}
	}
	if got := state.FindImageRecord(st.Job, st.Job(job)).Find("app").GetImage(); got.GetReference() != want.GetReference() {
		s.t.Errorf("job %s has the image %v, want %v", job, got, want)
	}
}

func TestArrayElementsShareTheFirstImage(t *testing.T) {
	s := newImageScenario(t)
	s.run("submit sweep array=3 image=app", "submit other image=app")
	s.resolve("sweep-1_1", "one")
	s.resolve("sweep-1_0", "two")
	for _, job := range []string{"sweep-1", "sweep-1_0", "sweep-1_1", "sweep-1_2"} {
		s.check(job, "one")
	}
	s.check("other-1", "")
}

func TestEachRevisionKeepsItsImageThroughRollback(t *testing.T) {
	const submit = "submit chat replicas=1/9 ports=http image=app update=1 "
	const first, second = submit + "cpu=1000", submit + "cpu=2000"
	for name, rollback := range map[string]string{"by the leader": "replicas chat-1 2 back=1", "by an update": first} {
		t.Run(name, func(t *testing.T) {
			s := newImageScenario(t)
			s.run(first, "replicas chat-1 1 start=1")
			s.resolve("chat-1_0", "one")
			s.run(second, "replicas chat-1 2 start=1")
			s.check("chat-1_1", "")
			s.resolve("chat-1_1", "two")
			s.run("replicas chat-1 2 previous=1")
			s.check("chat-1_1", "two")
			s.check("chat-1_2", "one")
			s.run(rollback, "replicas chat-1 3 start=1")
			s.check("chat-1_3", "one")
			s.check("chat-1_1", "two")
		})
	}
}
