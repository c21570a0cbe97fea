package main

import (
	"bytes"
	"fmt"
	"os"
	"testing"

	"github.com/bufbuild/protocompile"
)

// TestPoliciesMatchMethodOptions fails if an RPC has no options, or if a generated policy differs
// from the .proto files.
func TestPoliciesMatchMethodOptions(t *testing.T) {
	t.Chdir("../..")
	names, err := listProtoFiles()
	if err != nil {
		t.Fatal(err)
	}
	files, err := compile(&protocompile.SourceResolver{ImportPaths: []string{protoRoot}}, names...)
	if err != nil {
		t.Fatal(err)
	}
	generated, err := generatePolicies(files)
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{serverPoliciesFile, clientPoliciesFile} {
		stored, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if !bytes.Equal(stored, generated[path]) {
			t.Errorf("%s does not match the options in the .proto files; run make proto", path)
		}
	}
}

const serviceWithOptions = `
syntax = "proto3";
package llmos.v1;
import "llmos/v1/method_options.proto";
message Empty {}
service Example {
  rpc Get(Empty) returns (Empty) { %s }
}`

func TestInvalidMethodOptionsAreRejected(t *testing.T) {
	const (
		agents   = "option (access) = { callers: AGENTS };"
		noAccess = "callers is not set; add a line such as `option (access) = { callers: USERS action: ADMINISTER };`"
		noAction = "action is not set; add the action that users need to option (access)"
		noCall   = "route or retry is not set; add a line such as `option (call) = { route: LEADER retry: AT_MOST_ONCE };`"
	)
	for _, c := range []struct{ options, want string }{
		{"", noAccess},
		{"option (access) = { callers: USERS };", noAction},
		{"option (access) = { callers: ALL_MEMBERS action: ACTION_UNSPECIFIED };", noAction},
		{"option (access) = { callers: PUBLIC action: ADMINISTER };", "an action does not apply to the callers PUBLIC; remove the action"},
		{agents, noCall},
		{agents + "option (call) = { route: LEADER };", noCall},
		{agents + "option (call) = { retry: READ };", noCall},
	} {
		sources := map[string]string{"example.proto": fmt.Sprintf(serviceWithOptions, c.options)}
		resolver := protocompile.CompositeResolver{
			&protocompile.SourceResolver{Accessor: protocompile.SourceAccessorFromMap(sources)},
			&protocompile.SourceResolver{ImportPaths: []string{".."}},
		}
		files, err := compile(resolver, "example.proto")
		if err != nil {
			t.Fatal(err)
		}
		_, err = generatePolicies(files)
		want := "RPC llmos.v1.Example.Get: " + c.want + "; see proto/llmos/v1/method_options.proto"
		if err == nil || err.Error() != want {
			t.Errorf("the options %q returned the error %v, want %s", c.options, err, want)
		}
	}
}
