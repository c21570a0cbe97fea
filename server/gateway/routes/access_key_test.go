package routes

import (
	"bytes"
	"testing"
)

func TestAPIKeySecretMatchesOnlyItsOwnRecord(t *testing.T) {
	key, record := NewAccessKey(bytes.Repeat([]byte{0xab}, KeyIDBytes+KeySecretBytes))
	id, secret, ok := ParseAccessKey(key)
	if !ok || id != record.Id || !SecretMatches(record, secret) {
		t.Fatalf("%s does not open its own record %v", key, record)
	}
	if SecretMatches(record, secret[1:]) || SecretMatches(record, "") || SecretMatches(nil, secret) {
		t.Error("another secret opens it, or a secret opens nothing")
	}
}

func TestAPIKeysInOtherFormatsAreRejected(t *testing.T) {
	for _, key := range []string{"", "sk-", "sk-proj-abc-def", "sk-llmos-", "sk-llmos-abc", "sk-llmos--abc", "sk-llmos-abc-", " sk-llmos-a-b"} {
		if id, secret, ok := ParseAccessKey(key); ok {
			t.Errorf("%q is taken for key %q with secret %q", key, id, secret)
		}
	}
}
