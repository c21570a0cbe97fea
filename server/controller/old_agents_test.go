package controller_test

import (
	"testing"

	"llmos/server/controller"
)

func (r *testController) finishLookup(format controller.ContentFormat) {
	r.format = format
	r.loop.Step(controller.FormatLookupDone{}, r.now)
	r.runCommand("settle")
}

func TestFormatOfInputSelectsAgents(t *testing.T) {
	const excluded = ", which excludes the outdated agents on n-a"
	for format, want := range map[controller.ContentFormat]string{
		controller.FormatPending:     "waiting for a check of the format of the job's files",
		controller.FormatUnavailable: "no node with a copy of input llama@1 reports its format" + excluded,
		controller.FormatIndexed:     "input llama@1 has a format that requires llmos 0.11" + excluded,
		controller.FormatEarlier:     "n-a",
	} {
		r := newControllerAtVersion(t, 10)
		r.format = controller.FormatPending
		r.runCommands("hello n-a/1 protocol=3", "settle",
			`log publish_artifact{node_id:"n-a" user:"ann" version{artifact:"llama" `+
				`manifest_sha256:"01234567890123456789012345678901" content_name:"llama"}}`,
			`log submit_job{request_id:"r1" user:"ann" spec{name:"train" priority:50 kind:JOB_KIND_BATCH `+
				`roles{name:"w" count:1 command:"x" resources{cpu_milli:1000} inputs{artifact{name:"llama"}}}}}`,
			"settle")
		r.finishLookup(format)
		if got := r.nodeOrReason("train-1"); got != want {
			t.Errorf("with format %d, the job's node or reason is %q, want %q", format, got, want)
		}
		r.runCommands("hello n-a/2", "settle")
		if got := r.nodeOrReason("train-1"); got != "n-a" {
			t.Errorf("with format %d and an upgraded agent, the job's node or reason is %q, want n-a", format, got)
		}
	}
}

func TestJobResumesFromNewDirectoryOnlyOnUpgradedAgent(t *testing.T) {
	r := newControllerAtVersion(t, 10)
	r.format = controller.FormatIndexed
	r.runCommands("hello n-a/1", "settle", "submit train keep=1 copies=1 retries=1", "settle",
		"report n-a/1 1 train-1.e1.r0=RUNNING", "save n-a/1 2 train-1.e1.r0@10", "hello n-b/1 protocol=3", "settle",
		`log drain_node{node_id:"n-a" drain{}}`, "report n-a/1 3 train-1.e1.r0=FAILED", "settle")
	if task := r.log.State().Task("train-1.e2.r0"); task != nil {
		t.Fatalf("the second attempt runs on %s, want a pending job", task.NodeId)
	}
	r.runCommands("hello n-b/2", "settle")
	if got := r.log.State().Task("train-1.e2.r0").GetNodeId(); got != "n-b" {
		t.Errorf("after the agent's upgrade, the second attempt runs on %q, want n-b", got)
	}
}
