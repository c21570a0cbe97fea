package routes

import (
	"bytes"
	"testing"
)

func TestAPIKeySecretMatchesOnlyItsOwnRecord(t *testing.T) {
	key, record := NewAccessKey(bytes.Repeat([]byte{0xab}, KeyIDBytes+KeySecretBytes))
	id, secret, ok := ParseAccessKey(key)
	if !ok || id != record.Id || !SecretMatches(record, secret) {
		t.Fatalf("API key %s does not match its own record %v, want the same ID and a matching secret", key, record)
	}
	if SecretMatches(record, secret[1:]) || SecretMatches(record, "") || SecretMatches(nil, secret) {
		t.Error("SecretMatches() = true for a wrong secret or a nil record, want false")
	}
}

func TestAPIKeysInOtherFormatsAreRejected(t *testing.T) {
	for _, key := range []string{"", "sk-", "sk-proj-abc-def", "sk-llmos-", "sk-llmos-abc", "sk-llmos--abc", "sk-llmos-abc-", " sk-llmos-a-b"} {
		if id, secret, ok := ParseAccessKey(key); ok {
			t.Errorf("ParseAccessKey(%q) = %q, %q, true, want false", key, id, secret)
		}
	}
}
