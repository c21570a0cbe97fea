package fsm

import (
	"fmt"
	"testing"

	"llmos/fsm/access"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

func setSecret(user, queue, name string) *pb.Command {
	return textCommand(`change_secrets {user: %q, set {queue: %q, name: %q, version: 1, sealed: "x"}}`, user, queue, name)
}

// newSecretState returns a state in which ann, the administrator and red each have a secret "key".
func newSecretState(t *testing.T) *teamState {
	s := newTeamState(t, 9)
	s.must(setSecret("ann", "~ann", "key"))
	s.must(setSecret("admin", "~admin", "key"))
	s.must(setSecret("admin", "red", "key"))
	return s
}

func specWithKey(name string) *pb.JobSpec {
	spec := redSpec(name)
	spec.Roles[0].Secrets = []*pb.SecretUse{{Name: "KEY", Secret: "key"}}
	return spec
}

func (s *teamState) checkKeyScope(id, want string) {
	s.t.Helper()
	if got := access.FindJobSecret(s.State(), s.State().Job(id), "key").GetQueue(); got != want {
		s.t.Errorf("%s gets the secret of %q, want %q", id, got, want)
	}
}

func (s *teamState) checkFault(c *pb.Command, want pb.ErrorKind) {
	s.t.Helper()
	if got := s.apply(c).Fault; got.GetKind() != want {
		s.t.Errorf("the command %v returned %v, want %v", c, got, want)
	}
}

func TestTransferredCronJobGetsNoPersonalSecrets(t *testing.T) {
	s := newSecretState(t)
	spec := specWithKey("nightly")
	spec.Cron = &pb.CronSpec{Schedule: "@every 1m", Overlap: pb.CronOverlap_CRON_OVERLAP_ALLOW}
	s.must(submitAs("admin", spec))
	fire := func() string {
		s.nowMS++
		return s.must(textCommand(`fire_cron {job_id: "nightly-1", due_ms: %d}`, s.nowMS))
	}
	first := fire()
	s.checkKeyScope(first, "~admin")
	s.must(textCommand(`give_job {job_id: "nightly-1", person: "ann"}`))
	s.checkKeyScope(first, "red")
	s.checkKeyScope(fire(), "red")
}

func TestOtherUsersCannotRedirectPersonalSecrets(t *testing.T) {
	const denied = pb.ErrorKind_ERROR_KIND_DENIED
	s := newSecretState(t)
	s.must(submitAs("ann", asService(redSpec("own"))))
	s.checkKeyScope(s.must(submitAs("ann", asService(specWithKey("own")))), "~ann")
	s.checkFault(submitAs("admin", asService(specWithKey("own"))), denied)

	s.must(submitAs("ann", asService(redSpec("web"))))
	update := asService(specWithKey("web"))
	s.checkKeyScope(s.must(submitAs("admin", update)), "red")
	update.Roles[0].Command = []string{"false"}
	s.checkKeyScope(s.must(submitAs("ann", update)), "red")

	s.must(submitAs("admin", redSpec("other")))
	s.must(submitAs("ann", specWithKey("train")))
	const change = `change_job {job_id: "train-1", user: "admin", change {%s}}`
	s.checkFault(textCommand(change, `queue: "blue"`), denied)
	s.checkFault(textCommand(change, `after {after {job: "other-1", kind: DEPENDENCY_KIND_ANY}}`), denied)
	s.must(textCommand(change, `priority: 10`))
	s.checkKeyScope("train-1", "~ann")

	limited := submitAs("ann", specWithKey("limited"))
	limited.GetSubmitJob().Limit = &pb.RightsLimit{Queues: []string{"red"}}
	s.checkKeyScope(s.must(limited), "red")

	s.must(textCommand(`change_access {revoke: "ann"}`))
	s.checkKeyScope("train-1", "")
}

func TestJobPassesOnOnlyItsOwnPersonalSecrets(t *testing.T) {
	for want, parent := range map[string]*pb.JobSpec{"~ann": specWithKey("parent"), "red": redSpec("parent")} {
		s := newSecretState(t)
		child := submitAs("ann", specWithKey("child"))
		child.GetSubmitJob().TaskId = s.start(parent)
		s.checkKeyScope(s.must(child), want)
	}
	s := newSecretState(t)
	s.must(saveStep(s.start(trainerWith(specWithKey("eval"))), 1))
	s.checkKeyScope("train-eval-1", "~ann")
}

func TestPersonalSecretLimits(t *testing.T) {
	newTeamState(t, 8).checkFault(setSecret("ann", "~ann", "key"), pb.ErrorKind_ERROR_KIND_NOT_FOUND)
	s := newTeamState(t, 9)
	s.checkFault(setSecret("admin", "~ann", "key"), pb.ErrorKind_ERROR_KIND_NOT_FOUND)
	s.checkFault(textCommand(`set_queues {queues {name: "~", weight: 1}}`), pb.ErrorKind_ERROR_KIND_INVALID)
	for i := range limits.PersonalSecrets {
		s.must(setSecret("ann", "~ann", fmt.Sprint(i)))
	}
	s.checkFault(setSecret("ann", "~ann", "key"), pb.ErrorKind_ERROR_KIND_LIMIT)
}

func TestChangedPersonalSecretsStartRevision(t *testing.T) {
	s := newTeamState(t, 9)
	s.must(setSecret("admin", "red", "key"))
	deploy := func(wantRevision uint64, wantScope string) string {
		t.Helper()
		id := s.must(submitAs("ann", asService(specWithKey("web"))))
		if got := s.State().Job(id).Serving.Revision; got != wantRevision {
			t.Errorf("the service has revision %d, want %d", got, wantRevision)
		}
		s.checkKeyScope(id, wantScope)
		return id
	}
	id := deploy(1, "red")
	s.must(textCommand(`change_replicas {job_id: %q, revision: 1, replicas: -1, start: 1}`, id))
	s.must(setSecret("ann", "~ann", "key"))
	deploy(2, "~ann")
	deploy(2, "~ann")

	s.must(textCommand(`change_replicas {job_id: %q, revision: 2, replicas: -1, back: true}`, id))
	if got := s.State().Job(id + "_0").GetReplica().GetRevision(); got != 1 {
		t.Errorf("after the rollback, the replica with the queue's secret has revision %d, want 1", got)
	}

	s.must(textCommand(`change_secrets {user: "ann", remove_queue: "~ann", remove_name: "key"}`))
	deploy(4, "red")
}
