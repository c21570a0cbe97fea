package access

import (
	"regexp"
	"slices"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// passiveFields look like references to a user, but their records do not act for that user.
var passiveFields = []string{
	// These record who did something, or who is charged.
	"Artifact.owner", "ArtifactPin.user", "ArtifactVersion.user", "Drain.user", "EndReason.user", "NotifiedJob.user", "RequestRecord.user",
	"Reservation.user", "Secret.user", "UsageDay.user", "ArtifactProvenance.owner", "ArtifactProvenance.user",
	// A volume runs nothing. Admission checks the owner of each job that mounts the volume.
	"VolumeDefinition.owner",
	// A revocation removes the user from the access policy.
	"AccessGrant.to", "AccessTest.who",
	// These name a Unix account, a job, a secret or a certificate.
	"ArtifactOrigin.unix_user", "Node.task_user", "Task.default_user", "RoleSpec.user", "SlurmSpec.user", "SMTPServer.username", "Job.blocked_by", "ReplicaStatus.owner_id",
	"JoinToken.used_by", "Job.personal_secrets",
}

var userFieldPattern = regexp.MustCompile(`user|owner|creator|person|people|author|actor|submitter|principal|(^|_)by$|^who$|^to$`)

// storedUserFields adds the fields below m that name a user or hold an API key.
func storedUserFields(m protoreflect.MessageDescriptor, seen map[protoreflect.FullName]bool, fields *[]string) {
	if seen[m.FullName()] {
		return
	}
	seen[m.FullName()] = true
	for i := range m.Fields().Len() {
		f := m.Fields().Get(i)
		isKey := f.Message() != nil && f.Message().Name() == "AccessKey"
		if isKey || f.Kind() == protoreflect.StringKind && userFieldPattern.MatchString(string(f.Name())) {
			*fields = append(*fields, string(m.Name()+"."+f.Name()))
		}
		if f.Message() != nil {
			storedUserFields(f.Message(), seen, fields)
		}
	}
}

func TestEveryStoredUserReferenceIsClassified(t *testing.T) {
	classified := slices.Clone(passiveFields)
	for _, kind := range DelegateKinds {
		classified = append(classified, kind.fields...)
	}
	var stored []string
	storedUserFields((&pb.SnapshotRecord{}).ProtoReflect().Descriptor(), map[protoreflect.FullName]bool{}, &stored)
	for _, field := range stored {
		if !slices.Contains(classified, field) {
			t.Errorf("%s names a user; add a DelegateKind if the record acts for the user, or else add the field to passiveFields", field)
		}
	}
	for _, field := range classified {
		if !slices.Contains(stored, field) {
			t.Errorf("%s is classified, but is not a stored reference to a user", field)
		}
	}
}

func TestOnlyDestinationsPauseWithoutLogin(t *testing.T) {
	const now = 100 * state.DayMS
	for _, c := range []struct {
		name, subject string
		login         *pb.Credential
		want          bool
	}{
		{"permanent", "", &pb.Credential{}, true},
		{"valid for a second", "", &pb.Credential{ExpiresMs: now + 1000}, true},
		{"certificate has expired", "", &pb.Credential{ExpiresMs: now + 999}, false},
		{"revoked", "", &pb.Credential{RevokedMs: 1}, false},
		{"limited to another queue", "", &pb.Credential{Limit: &pb.RightsLimit{Queues: []string{"blue"}}}, false},
		{"recent provider login", "sub", &pb.Credential{ExpiresMs: now - 29*state.DayMS}, true},
		{"old provider login", "sub", &pb.Credential{ExpiresMs: now - 30*state.DayMS}, false},
	} {
		user := &pb.Person{Subject: c.subject, Credentials: []*pb.Credential{c.login}}
		for _, kind := range DelegateKinds {
			want := c.want || kind != Destination
			if got := kind.MayAct(user, "red", now); got != want {
				t.Errorf("%s: MayAct() for a %s = %t, want %t", c.name, kind.Name, got, want)
			}
		}
	}
}
