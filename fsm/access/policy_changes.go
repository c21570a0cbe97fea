package access

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"

	pb "llmos/proto/llmos/v1"
)

// This file describes the differences between two access policies. The text is shown to users and
// is never stored.

// AppendPolicyChanges appends one sentence for each difference in the grants, the tests and the
// identity provider of two policies. described is the result of DescribeChanges, which covers only
// the roles of existing users. AppendPolicyChanges does not repeat a change from that list.
func AppendPolicyChanges(described []string, before, after *pb.AccessPolicy) []string {
	out, listed := described, toSet(described)
	add := func(sentence string) {
		if !listed[sentence] {
			out, listed[sentence] = append(out, sentence), true
		}
	}
	for _, step := range []struct {
		from, to     *pb.AccessPolicy
		effect, verb string
	}{{before, after, " loses the role ", "removed"}, {after, before, " gets the role ", "added"}} {
		for _, g := range missingFrom(listGrants(step.from), listGrants(step.to)) {
			if !listed[g.to+step.effect+g.role] {
				add(fmt.Sprintf("the grant of the role %s to %s is %s", g.role, g.to, step.verb))
			}
		}
		for _, test := range missingFrom(listTests(step.from), listTests(step.to)) {
			add(fmt.Sprintf("the test %s is %s", test, step.verb))
		}
	}
	for _, sentence := range describeProviderChanges(before.GetProvider(), after.GetProvider()) {
		add(sentence)
	}
	return out
}

func toSet[T comparable](list []T) map[T]bool {
	set := make(map[T]bool, len(list))
	for _, v := range list {
		set[v] = true
	}
	return set
}

// missingFrom deletes the elements of other from list.
func missingFrom[T comparable](list, other []T) []T {
	set := toSet(other)
	return slices.DeleteFunc(list, func(v T) bool { return set[v] })
}

// singleGrant is the grant of one role to one user or group.
type singleGrant struct{ to, role string }

func listGrants(p *pb.AccessPolicy) (out []singleGrant) {
	for _, g := range p.GetGrants() {
		for _, to := range g.To {
			out = append(out, singleGrant{to, roleBinding{g.Role, g.Queue}.String()})
		}
	}
	return out
}

// listTests formats each test in the syntax of the policy file.
func listTests(p *pb.AccessPolicy) (out []string) {
	for _, t := range p.GetTests() {
		text := "{who: " + t.Who
		if len(t.May) > 0 {
			text += ", may: [" + strings.Join(t.May, ", ") + "]"
		}
		if len(t.MayNot) > 0 {
			text += ", may_not: [" + strings.Join(t.MayNot, ", ") + "]"
		}
		if t.Queue != "" {
			text += ", queue: " + t.Queue
		}
		out = append(out, text+"}")
	}
	return out
}

func describeIssuerChange(before, after string) (out []string) {
	if before != after && before != "" {
		out = append(out, "login through "+before+" is disabled; existing logins stay valid until they expire")
	}
	if before != after && after != "" {
		out = append(out, "users log in through "+after)
	}
	return out
}

// describeProviderChanges compares every field of two providers. Either provider may be nil.
func describeProviderChanges(before, after *pb.IdentityProvider) []string {
	out := describeIssuerChange(before.GetIssuer(), after.GetIssuer())
	if after == nil {
		return out
	}
	old, next := before.ProtoReflect(), after.ProtoReflect()
	fields := next.Descriptor().Fields()
	for i := range fields.Len() {
		field := fields.Get(i)
		if field.Name() == "issuer" || old.Get(field).Equal(next.Get(field)) {
			continue
		}
		name := "provider." + strings.TrimSuffix(string(field.Name()), "_pem") // the file's key for ca_pem is ca
		was, now := formatProviderValue(before, field), formatProviderValue(after, field)
		switch {
		case !next.Has(field):
			out = append(out, name+" is removed")
		case now == "" && old.Has(field):
			out = append(out, name+" is replaced")
		case now == "":
			out = append(out, name+" is set")
		case old.Has(field):
			out = append(out, name+" changes from "+was+" to "+now)
		default:
			out = append(out, name+" is set to "+now)
		}
	}
	return out
}

// formatProviderValue returns the value of a field, or "" for a field that is not known to be short
// and public. The server logs the changes, so the client secret must not appear.
func formatProviderValue(p *pb.IdentityProvider, field protoreflect.FieldDescriptor) string {
	switch field.Name() {
	case "client_id", "groups_claim", "name_claim":
		return p.ProtoReflect().Get(field).String()
	case "scopes":
		return "[" + strings.Join(p.GetScopes(), ", ") + "]"
	}
	return ""
}
