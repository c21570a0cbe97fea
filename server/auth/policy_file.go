package auth

import (
	"fmt"
	"strings"

	"github.com/goccy/go-yaml"

	"llmos/fsm/access"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/textfile"
)

// This file parses and formats the access policy file:
//
//	grants:
//	  - {to: [ann], role: admin}
//	  - {to: [bob, ci, "group:vision"], role: member, queue: vision}   # includes child queues
//	tests:                                  # the file is rejected if a test fails
//	  - {who: bob, may: [submit], queue: vision/detection}
//	  - {who: bob, may_not: [drain, exec], queue: language}
//	provider:                               # OIDC provider for users without a token
//	  issuer: https://sso.example.org/realms/lab
//	  client_id: llmos
//
// The state machine validates the meaning of the policy.

// MaxPolicyFileBytes is the maximum size of a policy file.
const MaxPolicyFileBytes = 1 << 20

type policyFile struct {
	Grants   []grantEntry      `yaml:"grants"`
	Tests    []policyTestEntry `yaml:"tests,omitempty"`
	Provider *providerEntry    `yaml:"provider,omitempty"`
}

type providerEntry struct {
	Issuer      string   `yaml:"issuer"`
	ClientID    string   `yaml:"client_id"`
	Secret      string   `yaml:"client_secret,omitempty"`
	GroupsClaim string   `yaml:"groups_claim,omitempty"`
	NameClaim   string   `yaml:"name_claim,omitempty"`
	Scopes      []string `yaml:"scopes,flow,omitempty"`
	CA          string   `yaml:"ca,omitempty"`
}

type grantEntry struct {
	To    []string `yaml:"to,flow"`
	Role  string   `yaml:"role"`
	Queue string   `yaml:"queue,omitempty"`
}

type policyTestEntry struct {
	Who    string   `yaml:"who"`
	May    []string `yaml:"may,flow,omitempty"`
	MayNot []string `yaml:"may_not,flow,omitempty"`
	Queue  string   `yaml:"queue,omitempty"`
}

// ParsePolicyFile parses an access policy file. name is used in error messages.
func ParsePolicyFile(name string, src []byte) (*pb.AccessPolicy, error) {
	if len(src) > MaxPolicyFileBytes {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "%s is %d bytes long; the limit is %d", name, len(src), MaxPolicyFileBytes)
	}
	src, err := textfile.NormalizeYAML(src)
	if err != nil {
		return nil, WithFilePosition(name, err)
	}
	var f policyFile
	if line, problem := textfile.UnmarshalYAML(src, &f); problem != "" {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "%s is not a valid access policy: %s", name, problem).At("", line).
			Hint("to see the expected format, run: llmos access show")
	}
	policy := &pb.AccessPolicy{}
	for i, g := range f.Grants {
		role, err := ParseRole(g.Role)
		if err != nil {
			return nil, fault.From(err).At(fmt.Sprintf("grants[%d].role", i), 0)
		}
		policy.Grants = append(policy.Grants, &pb.AccessGrant{To: g.To, Role: role, Queue: DefaultQueueForRole(role, g.Queue)})
	}
	for _, t := range f.Tests {
		policy.Tests = append(policy.Tests, &pb.AccessTest{Who: t.Who, May: t.May, MayNot: t.MayNot, Queue: t.Queue})
	}
	if p := f.Provider; p != nil {
		policy.Provider = &pb.IdentityProvider{Issuer: p.Issuer, ClientId: p.ClientID, ClientSecret: p.Secret, GroupsClaim: p.GroupsClaim, NameClaim: p.NameClaim, Scopes: p.Scopes, CaPem: p.CA}
	}
	return policy, nil
}

// WithFilePosition prefixes an error message with the file name and, if known, the line number.
func WithFilePosition(name string, err error) error {
	f := fault.From(err)
	if f.Fault.Line > 0 {
		name = fmt.Sprintf("%s:%d", name, f.Fault.Line)
	}
	f.Fault.Message = name + ": " + f.Fault.Message
	return f
}

// FormatPolicyFile formats a policy in the syntax that ParsePolicyFile reads.
func FormatPolicyFile(policy *pb.AccessPolicy) (string, error) {
	f := policyFile{Grants: []grantEntry{}}
	for _, g := range policy.GetGrants() {
		f.Grants = append(f.Grants, grantEntry{To: g.To, Role: access.RoleName(g.Role), Queue: g.Queue})
	}
	for _, t := range policy.GetTests() {
		f.Tests = append(f.Tests, policyTestEntry{Who: t.Who, May: t.May, MayNot: t.MayNot, Queue: t.Queue})
	}
	if p := policy.GetProvider(); p != nil {
		f.Provider = &providerEntry{Issuer: p.Issuer, ClientID: p.ClientId, Secret: p.ClientSecret, GroupsClaim: p.GroupsClaim, NameClaim: p.NameClaim, Scopes: p.Scopes, CA: p.CaPem}
	}
	out, err := yaml.Marshal(f)
	return string(out), err
}

// ParseRole parses a role name or "none".
func ParseRole(word string) (pb.AccessRole, error) {
	role, ok := access.ParseRole(strings.TrimSpace(word))
	if !ok {
		return 0, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "unknown role %q", word).Hint("use viewer, member, operator, admin or gateway")
	}
	return role, nil
}

// DefaultQueueForRole returns the queue for a grant. An empty queue defaults to the root for the
// admin and gateway roles, which can be granted only at the root.
func DefaultQueueForRole(role pb.AccessRole, queue string) string {
	if queue == "" && (role == pb.AccessRole_ACCESS_ROLE_ADMIN || role == pb.AccessRole_ACCESS_ROLE_GATEWAY) {
		return access.RootQueue
	}
	return queue
}

// FormatGrant formats a grant's role and queue, such as "member in vision".
func FormatGrant(g *pb.AccessGrant) string {
	if g.GetQueue() == access.RootQueue {
		return access.RoleName(g.GetRole())
	}
	return access.RoleName(g.GetRole()) + " in " + g.GetQueue()
}
