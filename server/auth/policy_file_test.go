package auth

import (
	"testing"

	"google.golang.org/protobuf/proto"
)

const fullPolicyFile = `grants:
- to: [ann]
  role: admin
  queue: /
- to: [bob, ci, "group:vision #1"]
  role: member
  queue: vision
tests:
- who: bob
  may: [submit]
  may_not: [exec, drain]
  queue: vision/detection
provider:
  issuer: https://sso.example.org/realms/lab
  client_id: llmos
  client_secret: known-to-many
  groups_claim: https://example.org/groups
  name_claim: email
  scopes: [profile, groups]
  ca: |
    -----BEGIN CERTIFICATE-----
    AAAA
    -----END CERTIFICATE-----
`

// TestPolicyFileRoundTrips checks that a formatted access policy parses back to the same policy.
func TestPolicyFileRoundTrips(t *testing.T) {
	policy, err := ParsePolicyFile("access.yaml", []byte(fullPolicyFile))
	if err != nil {
		t.Fatal(err)
	}
	text, err := FormatPolicyFile(policy)
	if err != nil || text != fullPolicyFile {
		t.Fatalf("FormatPolicyFile() returned the error %v and\n%s\nwant\n%s", err, text, fullPolicyFile)
	}
	again, err := ParsePolicyFile("access.yaml", []byte(text))
	if err != nil || !proto.Equal(policy, again) {
		t.Fatalf("ParsePolicyFile() of the formatted policy = %v, %v; want %v", again, err, policy)
	}
}

func TestPolicyFileErrorsNameLocationAndFix(t *testing.T) {
	for src, want := range map[string]string{
		"grants:\n- {to: [ann], role: king}\n":              `grants[0].role: unknown role "king" (hint: use viewer, member, operator, admin or gateway)`,
		"grants:\n- {to: [ann], roll: admin}\n":             `line 2: access.yaml is not a valid access policy: unknown field "roll" (hint: to see the expected format, run: llmos access show)`,
		"grants: {to: [ann]}\n":                             "",
		"grants:\n- {to: [ann], role: admin\n":              "",
		"grants:\n- to: [ann]\n  role: admin\nGrants: []\n": "",
	} {
		_, err := ParsePolicyFile("access.yaml", []byte(src))
		if err == nil {
			t.Errorf("ParsePolicyFile(%q) succeeded, want an error", src)
		} else if want != "" && err.Error() != want {
			t.Errorf("ParsePolicyFile(%q) = %s\nwant %s", src, err, want)
		}
	}
}
