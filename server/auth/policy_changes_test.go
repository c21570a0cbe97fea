package auth

import (
	"reflect"
	"slices"
	"testing"

	"github.com/goccy/go-yaml"

	"llmos/fsm/access"
	pb "llmos/proto/llmos/v1"
)

// collectPolicyStrings adds every string below v to found, by its path in the policy file. It first
// allocates each pointer and gives each empty list one element, so that no field is omitted.
func collectPolicyStrings(t *testing.T, path string, v reflect.Value, found map[string]reflect.Value) {
	switch v.Kind() {
	case reflect.String:
		found[path] = v
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		collectPolicyStrings(t, path, v.Elem(), found)
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		collectPolicyStrings(t, path, v.Index(0), found)
	case reflect.Struct:
		for i := range v.NumField() {
			collectPolicyStrings(t, path+"."+v.Type().Field(i).Name, v.Field(i), found)
		}
	default:
		t.Fatalf("%s has the kind %s; extend this test to change such a field", path, v.Kind())
	}
}

// TestEveryPolicyFileFieldIsReportedAsChange fails for a new field that AppendPolicyChanges
// ignores.
func TestEveryPolicyFileFieldIsReportedAsChange(t *testing.T) {
	var file policyFile
	fields := map[string]reflect.Value{}
	collectPolicyStrings(t, "policyFile", reflect.ValueOf(&file).Elem(), fields)
	parse := func() *pb.AccessPolicy {
		text, err := yaml.Marshal(file)
		if err != nil {
			t.Fatal(err)
		}
		policy, err := ParsePolicyFile("access.yaml", text)
		if err != nil {
			t.Fatal(err)
		}
		return policy
	}
	const old, next = "viewer", "member" // role names are valid in every field
	for _, field := range fields {
		field.SetString(old)
	}
	before := parse()
	if got := access.AppendPolicyChanges(nil, before, parse()); len(got) != 0 {
		t.Errorf("AppendPolicyChanges() of equal policies = %q, want no changes", got)
	}
	for path, field := range fields {
		field.SetString(next)
		if got := access.AppendPolicyChanges(nil, before, parse()); len(got) == 0 {
			t.Errorf("AppendPolicyChanges() reports no change for %s, want a change", path)
		}
		field.SetString(old)
	}
}

func TestPolicyChangesNameFieldsAndHideSecret(t *testing.T) {
	member := pb.AccessRole_ACCESS_ROLE_MEMBER
	before := &pb.AccessPolicy{Provider: &pb.IdentityProvider{Issuer: "https://a", ClientId: "llmos", ClientSecret: "one", NameClaim: "email"},
		Tests: []*pb.AccessTest{{Who: "bob", May: []string{"submit"}, Queue: "red"}}}
	after := &pb.AccessPolicy{Provider: &pb.IdentityProvider{Issuer: "https://a", ClientId: "other", ClientSecret: "two", Scopes: []string{"profile", "groups"}, CaPem: "PEM"},
		Grants: []*pb.AccessGrant{{To: []string{"bob", "group:/red"}, Role: member, Queue: "red"}}}
	want := []string{
		"bob gets the role member in queue red",
		"the test {who: bob, may: [submit], queue: red} is removed",
		"the grant of the role member in queue red to group:/red is added",
		"provider.client_id changes from llmos to other",
		"provider.name_claim is removed",
		"provider.scopes is set to [profile, groups]",
		"provider.client_secret is replaced",
		"provider.ca is set",
	}
	if got := access.AppendPolicyChanges(slices.Clone(want[:1]), before, after); !slices.Equal(got, want) {
		t.Errorf("AppendPolicyChanges() = %q, want %q", got, want)
	}
}
