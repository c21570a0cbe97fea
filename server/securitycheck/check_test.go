package securitycheck

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func secureNode(name string) *pb.Node {
	return &pb.Node{Name: name, State: pb.NodeState_NODE_STATE_READY, BootId: "boot-" + name, TaskUser: "train", NoSharedFolder: true,
		IsolatesQueues: true, BoundsNetwork: true, Devices: []*pb.Device{{}},
		Sandbox: &pb.NodeSandbox{Files: true, Processes: true, Signals: true, AbstractSockets: true, SystemCalls: true, Devices: true, RootAgent: true}}
}

func secureFacts() Facts {
	queue := func(name string) Queue {
		return Queue{Name: name + "/lab", Team: name, HasNetworkPolicy: true, HasUnmappedUser: true, Rules: state.QueueRules{PriorityMax: 50, Isolated: name}}
	}
	return Facts{NowMS: 1000, MultiTeam: true, ImplicitAdmins: []string{"admin"}, Nodes: []*pb.Node{secureNode("gpu-1")}, Queues: []Queue{queue("red"), queue("blue")},
		APIKeys:        []*pb.AccessKey{{Id: "k1", Queue: "red"}, {Id: "expired", ExpiresMs: 1}},
		ReusableTokens: []*pb.JoinToken{{Id: "t1", ExpiresMs: 2000, NodeQueues: []string{"red"}}, {Id: "expired", ExpiresMs: 1}},
		Status: &pb.ClusterStatus{StateVersion: 8, Servers: []*pb.ServerStatus{{Id: "s1", Reachable: true, StateVersionKnown: 8,
			Security: &pb.ServerSecurity{BootId: "boot-s1", UnixUser: "root", GatewayAddr: "[::]:7380", GatewayUrl: "https://s1:7380", GatewayTls: true}}}}}
}

func TestEachWeaknessProducesItsFinding(t *testing.T) {
	var f Facts
	var node *pb.Node
	var server *pb.ServerStatus
	for _, c := range []struct {
		want   string
		change func()
	}{
		{"", func() {}},
		{"gap access-open []", func() { f.AccessOpen = true }},
		{"gap implicit-administrators [admin ann]", func() { f.ImplicitAdmins = []string{"ann", "admin"} }},
		{"gap user-mapped-to-root [bea]", func() { f.RootUsers = []string{"bea"} }},
		{"gap queue-allows-root [red/lab]", func() { f.Queues[0].Rules.Account = "root" }},
		{"gap queue-allows-root [red/lab]", func() { f.Queues[0].Rules.RunAs = []string{"red", "0"} }},
		{"", func() { f.Queues[0].Rules.Account, f.Queues[0].Rules.RunAs = "red", []string{"red", "0"} }},
		{"note multi-team-off []", func() { f.MultiTeam = false }},
		{"gap queue-not-isolated [red]", func() { f.Queues[0].Rules.Isolated = "" }},
		{"gap queue-nests-containers [red]", func() { f.Queues[0].Rules.NestedContainers = true }},
		{"gap queue-no-priority-limit [red]", func() { f.Queues[0].Rules.PriorityMax = 0 }},
		{"note queue-high-priority [red]", func() { f.Queues[0].Rules.PriorityMax = 51 }},
		{"note queue-no-network-policy [blue]", func() { f.Queues[1].HasNetworkPolicy = false }},
		{"note teams-share-directory [blue red]", func() { node.NoSharedFolder = false }},
		{"gap teams-share-unix-user [blue red], gap sandbox-lacks-files [gpu-1]", func() {
			node.NoSharedFolder, node.Sandbox.Files = false, false
		}},
		{"gap teams-share-unix-user [blue red]", func() { node.Folders, f.Queues[0].Rules.Account = []*pb.HostFolder{{}}, "train" }},
		{"note teams-share-directory [blue red]", func() {
			node.NoSharedFolder, f.Queues[0].HasUnmappedUser, f.Queues[0].Rules.RunAs = false, false, []string{"train"}
		}},
		{"", func() { node.NoSharedFolder, f.Queues[0].Rules.Account = false, "red" }},
		{"", func() { node.NoSharedFolder, f.Queues[0].HasUnmappedUser = false, false }},
		{"", func() { node.NoSharedFolder, node.Queues = false, []string{"red"} }},
		{"gap node-trusts-queues [gpu-1]", func() { node.Sandbox.TrustedQueues = []string{"red"} }},
		{"gap sandbox-unknown [gpu-1]", func() { node.Sandbox = nil }},
		{"gap agent-not-root [gpu-1]", func() { node.Sandbox = &pb.NodeSandbox{} }},
		{"gap sandbox-disabled [gpu-1]", func() { node.Sandbox = &pb.NodeSandbox{RootAgent: true, Disabled: true} }},
		{"gap tasks-run-as-root [gpu-1]", func() { node.TaskUser = "0" }},
		{"gap sandbox-lacks-files [gpu-1]", func() { node.Sandbox.Files = false }},
		{"gap sandbox-lacks-processes [gpu-1]", func() { node.Sandbox.Signals = false }},
		{"gap sandbox-lacks-system-calls [gpu-1]", func() { node.Sandbox.SystemCalls = false }},
		{"gap sandbox-lacks-devices [gpu-1]", func() { node.Sandbox.Devices = false }},
		{"", func() { node.Sandbox.Devices, node.Devices = false, nil }},
		{"note abstract-sockets-shared [gpu-1]", func() { node.Sandbox.AbstractSockets = false }},
		{"note node-cannot-enforce-queue-rules [gpu-1]", func() { node.IsolatesQueues = false }},
		{"gap node-unreachable [gpu-1]", func() { node.State = pb.NodeState_NODE_STATE_LOST }},
		{"note agent-on-server-host [gpu-1]", func() { node.BootId = "boot-s1" }},
		{"", func() { node.Host, server.Security.Host = "localhost", "localhost" }},
		{"gap tasks-run-as-server-user [gpu-1], note agent-on-server-host [gpu-1]", func() { node.BootId, server.Security.UnixUser = "boot-s1", "train" }},
		{"gap upgrade-unfinished []", func() { f.Status.StateVersion = 7 }},
		{"gap servers-unknown []", func() { f.Status.Servers = nil }},
		{"gap server-unreachable [s1]", func() { server.Reachable, server.Security = false, nil }},

		{"gap metrics-without-token [s1]", func() { server.Security.MetricsWithoutToken = true }},
		{"gap transfers-unencrypted [s1]", func() { server.Security.UnencryptedTransfers = true }},
		{"gap gateway-without-tls [s1]", func() {
			server.Security.GatewayTls, server.Security.GatewayUrl, f.Status.Gateways = false, "http://s1:7380", []string{"http://s1:7380"}
		}},
		{"", func() { server.Security.GatewayTls, server.Security.GatewayAddr = false, "127.0.0.1:7380" }},
		{"gap gateway-keys-optional [s1]", func() { server.Security.GatewayKeysOptional = true }},
		{"gap standalone-gateway-without-tls [http://127.example.org:80]", func() { f.Status.Gateways = []string{"https://a:443", "http://127.example.org:80"} }},
		{"gap api-key-all-queues [k1]", func() { f.APIKeys[0].Queue = "" }},
		{"gap join-token-all-queues [t1]", func() { f.ReusableTokens[0].NodeQueues = nil }},
		{"note join-token-long-lived [t1]", func() { f.ReusableTokens[0].ExpiresMs = 2 * longTokenLifetimeMS }},
		{"gap default-outputs-public []", func() { f.SharesDefaultOutputs = true }},
		{"gap artifact-in-wrong-queue [red/x]", func() { f.MisplacedArtifacts = []string{"red/x"} }},
		{"note artifact-public [x]", func() { f.PublicArtifacts = []string{"x"} }},
	} {
		f = secureFacts()
		node, server = f.Nodes[0], f.Status.Servers[0]
		c.change()
		report := Check(f)
		var found []string
		for _, finding := range report.Findings {
			found = append(found, fmt.Sprint(map[pb.SecuritySeverity]string{gap: "gap", note: "note"}[finding.Severity], " ", finding.Id, " ", finding.Objects))
			if finding.Severity == gap && len(finding.Commands) == 0 {
				t.Errorf("the gap %s has no command, want a fix that can be pasted", finding.Id)
			}
		}
		if got := strings.Join(found, ", "); got != c.want || int(report.Gaps) != strings.Count(c.want, "gap ") {
			t.Errorf("Check() = %q with %d gaps, want %q", got, report.Gaps, c.want)
		}
	}
}

func TestFindingsAreBoundedOnLargeCluster(t *testing.T) {
	f := secureFacts()
	for i := range 2000 {
		n := secureNode(fmt.Sprint("node-", i))
		n.TaskUser = "root"
		f.Nodes, f.MisplacedArtifacts = append(f.Nodes, n), append(f.MisplacedArtifacts, fmt.Sprint("red/", i))
	}
	report := Check(f)
	if report.Gaps != 2 {
		t.Fatalf("Check() has %d gaps, want 2", report.Gaps)
	}
	for _, got := range report.Findings {
		if got.ObjectCount != 2000 || len(got.Objects) != maxObjects || len(got.Commands) > maxPerObjectCommands {
			t.Errorf("finding %s lists %d of %d objects and %d commands, want %d of 2000 and at most %d", got.Id, len(got.Objects), got.ObjectCount, len(got.Commands), maxObjects, maxPerObjectCommands)
		}
	}
}

func TestCommandsQuoteNames(t *testing.T) {
	got := commandForEach("llmos data rm {}", []string{"red/model", "a$(id)b", "it's {}"})
	if want := []string{`llmos data rm 'a$(id)b'`, `llmos data rm 'it'\''s {}'`, "llmos data rm red/model"}; !slices.Equal(got, want) {
		t.Errorf("commandForEach() = %q, want %q", got, want)
	}
}
