package keyring

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

const (
	gossipKeyKind = pb.KeyKind_KEY_KIND_GOSSIP
	caKeyKind     = pb.KeyKind_KEY_KIND_AUTHORITY
)

func keyWithFingerprint(name string) *pb.SealedKey { return &pb.SealedKey{Fingerprint: name} }

func formatKeyRing(ring *pb.KeyRing) string {
	names := func(keys []*pb.SealedKey) (out []string) {
		for _, k := range keys {
			out = append(out, k.Fingerprint)
		}
		return out
	}
	return strings.TrimSpace(fmt.Sprintf("%d %v %v %v", ring.Revision, names(ring.Authorities), names(ring.Gossip), ring.GetRotation().GetStep()))
}

// TestKeyRotationAdvancesThroughEachPhase rotates the gossip key and then the CA, and checks the
// keyring after every phase of each rotation.
func TestKeyRotationAdvancesThroughEachPhase(t *testing.T) {
	ring := ringWithRotationStarted(nil, &pb.Rotation{Kind: gossipKeyKind, BegunMs: 1}, keyWithFingerprint("old"), keyWithFingerprint("new"))
	var got []string
	for got = append(got, formatKeyRing(ring)); ring.Rotation != nil; got = append(got, formatKeyRing(ring)) {
		ring = ringAtNextStep(ring, 2)
	}
	ring = ringWithRotationStarted(ring, &pb.Rotation{Kind: caKeyKind, BegunMs: 3}, keyWithFingerprint("ca1"), keyWithFingerprint("ca2"))
	for got = append(got, formatKeyRing(ring)); ring.Rotation != nil; got = append(got, formatKeyRing(ring)) {
		ring = ringAtNextStep(ring, 4)
	}
	want := []string{
		"1 [] [old new] ROTATION_STEP_ADD", "2 [] [new old] ROTATION_STEP_USE", "3 [] [new] ROTATION_STEP_REMOVE", "4 [] [new] ROTATION_STEP_UNSPECIFIED",
		"5 [ca1 ca2] [new] ROTATION_STEP_ADD", "6 [ca1 ca2] [new] ROTATION_STEP_USE", "7 [ca2] [new] ROTATION_STEP_REMOVE", "8 [ca2] [new] ROTATION_STEP_UNSPECIFIED",
	}
	if !slices.Equal(got, want) {
		t.Errorf("key rings after each rotation phase =\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// TestKeyRotationPhaseWaitsForLaggingMembers checks which up-to-date, lagging and unreachable
// members each phase of a key rotation waits for.
func TestKeyRotationPhaseWaitsForLaggingMembers(t *testing.T) {
	servers := []ServerKeyStatus{{ID: "followed", Reachable: true, Revision: 9}, {ID: "behind", Reachable: true, Revision: 8}, {ID: "down"}, {ID: "down-since", Revision: 9}}
	node := func(name string, revision uint64, s pb.NodeState) *pb.Node {
		return &pb.Node{Name: name, Host: "h", KeysRevision: revision, State: s}
	}
	const ready, silent = pb.NodeState_NODE_STATE_READY, pb.NodeState_NODE_STATE_SILENT
	nodes := []*pb.Node{node("n-followed", 9, ready), node("n-behind", 8, ready), node("n-away", 8, silent), node("n-away-since", 9, silent)}
	for _, c := range []struct {
		kind pb.KeyKind
		step pb.RotationStep
		now  bool
		ms   int64
		want string
	}{
		{gossipKeyKind, pb.RotationStep_ROTATION_STEP_ADD, false, 0, "behind down n-behind"},
		{gossipKeyKind, pb.RotationStep_ROTATION_STEP_REMOVE, false, 0, "behind down n-behind"},
		{caKeyKind, pb.RotationStep_ROTATION_STEP_ADD, false, 0, "behind down"},
		{caKeyKind, pb.RotationStep_ROTATION_STEP_USE, false, 1 << 40, "behind down n-behind n-away"},
		{caKeyKind, pb.RotationStep_ROTATION_STEP_USE, true, 0, "behind n-behind"},
		{caKeyKind, pb.RotationStep_ROTATION_STEP_USE, true, forcedRotationGrace.Milliseconds() + 1, "behind"},
		{caKeyKind, pb.RotationStep_ROTATION_STEP_REMOVE, false, 0, "behind down n-behind"},
	} {
		ring := &pb.KeyRing{Revision: 9, Rotation: &pb.Rotation{Kind: c.kind, Step: c.step, Now: c.now}}
		var got []string
		for _, m := range pendingMembers(ring, servers, slices.Values(nodes), c.ms) {
			got = append(got, strings.Fields(m.Member)[1])
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("pendingMembers() for %v at step %v (forced = %v) after %d ms = %v, want %s", c.kind, c.step, c.now, c.ms, got, c.want)
		}
	}
}

// TestEncryptedKeyDecryptsOnlyWithSameSecretKindAndName checks that decryption fails with a
// different secret, key kind or key name.
func TestEncryptedKeyDecryptsOnlyWithSameSecretKindAndName(t *testing.T) {
	secret, other := bytes.Repeat([]byte{1}, 32), bytes.Repeat([]byte{2}, 32)
	k, err := encryptKey(secret, []byte("a key"), gossipKeyKind, keyWithFingerprint("name"))
	if err != nil {
		t.Fatal(err)
	}
	if bytes.Contains(k.Sealed, []byte("a key")) {
		t.Error("encryptKey() output contains the plaintext key, want it encrypted")
	}
	if got, err := decryptKey(secret, gossipKeyKind, k); err != nil || string(got) != "a key" {
		t.Errorf("decryptKey() = %q, %v, want \"a key\"", got, err)
	}
	if _, err := decryptKey(other, gossipKeyKind, k); err == nil {
		t.Error("decryptKey() with another secret succeeded, want an error")
	}
	if _, err := decryptKey(secret, caKeyKind, k); err == nil {
		t.Error("decryptKey() with another key kind succeeded, want an error")
	}
	k.Fingerprint = "other"
	if _, err := decryptKey(secret, gossipKeyKind, k); err == nil {
		t.Error("decryptKey() with another fingerprint succeeded, want an error")
	}
}

// TestForcedRotationKeepsOldCAForMinimumTime checks that the old CA remains valid for the minimum
// time after the new CA comes into use.
func TestForcedRotationKeepsOldCAForMinimumTime(t *testing.T) {
	ring := ringWithRotationStarted(nil, &pb.Rotation{Kind: caKeyKind, Now: true, BegunMs: 50_000, KeepUntilMs: 57_000}, keyWithFingerprint("old"), keyWithFingerprint("new"))
	ring = ringAtNextStep(ring, 60_000)
	for ms, waits := range map[int64]bool{60_000: true, 66_999: true, 67_000: false} {
		if who := pendingMembers(ring, nil, slices.Values([]*pb.Node(nil)), ms); len(who) > 0 != waits {
			t.Errorf("pendingMembers() at %d ms = %v, want rotation blocked = %v", ms, who, waits)
		}
	}
}

func TestRestartedRotationEndsWithTheNewestCA(t *testing.T) {
	ring := ringWithRotationStarted(nil, &pb.Rotation{Kind: caKeyKind}, keyWithFingerprint("old"), keyWithFingerprint("leaked"))
	for _, want := range []string{"2 [old fresh] [] ROTATION_STEP_ADD", "3 [old fresh] [] ROTATION_STEP_ADD", "4 [leaked fresh] [] ROTATION_STEP_ADD"} {
		restarted := ringWithRotationStarted(ring, &pb.Rotation{Kind: caKeyKind, Now: true}, keyWithFingerprint("old"), keyWithFingerprint("fresh"))
		if got := formatKeyRing(restarted); got != want {
			t.Errorf("rotation restarted in step %v: key ring = %s, want %s", ring.Rotation.Step, got, want)
		}
		for restarted.Rotation != nil {
			restarted = ringAtNextStep(restarted, 0)
		}
		if got := formatKeyRing(restarted); !strings.Contains(got, " [fresh] ") {
			t.Errorf("rotation restarted in step %v: final key ring = %s, want only the fresh CA", ring.Rotation.Step, got)
		}
		ring = ringAtNextStep(ring, 0)
	}
}
