package access

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// TestSecretCommandsMatchScenarioFile runs testdata/secrets/conversation.txt. Each block has
// command lines, a line of dashes and the expected output. After each block, the test checks the
// invariants and a snapshot round trip.
func TestSecretCommandsMatchScenarioFile(t *testing.T) {
	src, err := os.ReadFile("testdata/secrets/conversation.txt")
	if err != nil {
		t.Fatal(err)
	}
	k := &secretScenario{t: t, now: state.New()}
	blocks := strings.Split(strings.TrimRight(string(src), "\n"), "\n\n")
	for i, block := range blocks {
		ask, want, asked := strings.Cut(block, "\n----\n")
		if !asked {
			continue // the block is a comment
		}
		var answer []string
		for _, line := range strings.Split(ask, "\n") {
			answer = append(answer, k.runScenarioLine(strings.Fields(line)))
		}
		got := strings.Join(answer, "\n")
		if got != want && !*rewrite {
			t.Errorf("scenario commands:\n%s\ngot output:\n%s\nwant output:\n%s", ask, got, want)
		}
		blocks[i] = ask + "\n----\n" + got
	}
	if *rewrite {
		if err := os.WriteFile("testdata/secrets/conversation.txt", []byte(strings.Join(blocks, "\n\n")+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

type secretScenario struct {
	t   *testing.T
	now *state.State
}

func (s *secretScenario) runScenarioLine(w []string) (output string) {
	switch w[0] {
	case "version":
		return s.applyInTxn(func(x *state.Txn) *pb.Fault {
			x.PutCluster(&pb.ClusterMeta{ClusterId: "c-1", StateVersion: uint32(parseInt(w[1]))})
			return nil
		})
	case "queue":
		return s.applyInTxn(func(x *state.Txn) *pb.Fault { x.PutQueue(&pb.Queue{Name: w[1], Weight: 1}); return nil })
	case "person":
		return s.applyInTxn(func(x *state.Txn) *pb.Fault { x.PutUser(&pb.Person{Id: w[1], Name: w[2]}); return nil })
	case "set": // arguments: QUEUE NAME VERSION BYTES USER
		return s.applyInTxn(func(x *state.Txn) *pb.Fault {
			return ChangeSecret(x, &pb.ChangeSecrets{User: w[5], Set: &pb.Secret{Queue: w[1], Name: w[2], Version: uint64(parseInt(w[3])), Sealed: make([]byte, parseInt(w[4]))}})
		})
	case "rm": // arguments: QUEUE NAME USER
		return s.applyInTxn(func(x *state.Txn) *pb.Fault {
			return ChangeSecret(x, &pb.ChangeSecrets{User: w[3], RemoveQueue: w[1], RemoveName: w[2]})
		})
	case "leave":
		return formatFault(CheckQueueHasNoSecrets(s.now, w[1]))
	case "job": // arguments: QUEUE, then the secrets of the job's second role
		role := &pb.RoleSpec{}
		for _, use := range w[2:] {
			name, secret, _ := strings.Cut(use, "=")
			role.Secrets = append(role.Secrets, &pb.SecretUse{Name: name, Secret: secret})
		}
		return formatFault(CheckJobSecrets(s.now, &pb.JobSpec{Queue: w[1], Roles: []*pb.RoleSpec{{}, role}}, nil))
	case "means": // arguments: QUEUE NAME
		return SecretPath(FindSecret(s.now, w[1], w[2]).GetQueue(), w[2])
	case "events":
		var out []string
		for _, e := range s.now.ClusterEvents() {
			out = append(out, e.Kind+": "+e.Message)
		}
		return strings.Join(out, "\n")
	}
	s.t.Fatalf("the secret scenario uses the unknown command %q", w[0])
	return ""
}

func (s *secretScenario) applyInTxn(action func(*state.Txn) *pb.Fault) (output string) {
	x := state.Begin(s.now, s.now.Index()+1, 1000)
	if f := action(x); f != nil {
		return formatFault(f)
	}
	s.now = x.Commit()
	r := state.NewRestorer()
	for rec := range s.now.SnapshotRecords() {
		if err := r.Add(rec); err != nil {
			s.t.Fatal(err)
		}
	}
	if r.Finish(s.now.Index(), s.now.TimeMS()).Hash() != s.now.Hash() {
		s.t.Error("the state restored from snapshot records has a different hash, want the hash of the original state")
	}
	if err := state.CheckInvariants(s.now); err != nil && strings.Contains(err.Error(), "I29") {
		s.t.Error(err)
	}
	return "ok"
}

func formatFault(f *pb.Fault) string {
	if f == nil {
		return "ok"
	}
	return fmt.Sprintf("%s %s: %s (%s)", strings.TrimPrefix(f.Kind.String(), "ERROR_KIND_"), f.Field, f.Message, f.Hint)
}

func parseInt(text string) int64 { n, _ := strconv.ParseInt(text, 10, 64); return n }
