package cli

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	pb "llmos/proto/llmos/v1"
)

// fakeCompletionClient is a fake API client that lists one job in each state, oldest first.
type fakeCompletionClient struct {
	pb.ClusterServiceClient
	hangs bool
}

func (c fakeCompletionClient) ListJobs(ctx context.Context, r *pb.ListJobsRequest, _ ...grpc.CallOption) (*pb.ListJobsResponse, error) {
	if c.hangs {
		<-make(chan struct{}) // blocks forever, even after the caller's deadline
	}
	resp := &pb.ListJobsResponse{}
	for _, j := range []struct {
		id    string
		state pb.JobState
	}{{"old-1", pb.JobState_JOB_STATE_FAILED}, {"train-1", pb.JobState_JOB_STATE_RUNNING}, {"train-2", pb.JobState_JOB_STATE_PENDING}} {
		if slices.Contains(r.State, j.state) || len(r.State) == 0 && j.state != pb.JobState_JOB_STATE_FAILED {
			resp.Jobs = append(resp.Jobs, &pb.JobView{Job: &pb.Job{Id: j.id, State: j.state}})
		}
	}
	return resp, nil
}

func (fakeCompletionClient) ListQueues(context.Context, *pb.ListQueuesRequest, ...grpc.CallOption) (*pb.ListQueuesResponse, error) {
	return &pb.ListQueuesResponse{Queues: []*pb.QueueView{{Queue: &pb.Queue{Name: "vision"}}}}, nil
}

// TestShellCompletionSuggestsArgumentNames checks that completion picks its suggestions from the
// argument placeholders in a command's usage line. Running jobs come first. If the cluster does not
// respond, completion suggests nothing.
func TestShellCompletionSuggestsArgumentNames(t *testing.T) {
	complete := func(ask completionDialer, line string) string {
		t.Helper()
		root := &cobra.Command{Use: "llmos"}
		for _, use := range []string{"logs JOB", "stop JOB...", "exec JOB[.RANK] [-- COMMAND [ARGUMENT...]]", "give JOB PERSON", "plan (FILE | -- COMMAND [ARGUMENT...])"} {
			cmd := &cobra.Command{Use: use, Run: func(*cobra.Command, []string) {}}
			cmd.Flags().String("queue", "", "")
			root.AddCommand(cmd)
		}
		registerCompletions(root, ask)
		var out, errs strings.Builder
		root.SetOut(&out)
		root.SetErr(&errs)
		root.SetArgs(append([]string{"__complete"}, strings.Split(line, " ")...))
		if err := root.ExecuteContext(t.Context()); err != nil {
			t.Fatal(err)
		}
		return out.String()
	}
	present := func(*cobra.Command) (pb.ClusterServiceClient, func(), error) {
		return fakeCompletionClient{}, func() {}, nil
	}
	for line, want := range map[string]string{
		"logs ":                "train-1\trunning\ntrain-2\tpending\nold-1\tfailed\n:36\n",
		"logs tra":             "train-1\trunning\ntrain-2\tpending\n:36\n",
		"logs train-1 ":        ":0\n",
		"stop train-1 ":        "train-2\tpending\n:36\n",
		"exec ":                "train-1\trunning\ntrain-2\tpending\n:36\n",
		"give train-1 ":        ":0\n",
		"plan ":                ":0\n",
		"plan --queue v":       "vision\n:36\n",
		"plan --queue nothing": ":36\n",
	} {
		if got := complete(present, line); got != want {
			t.Errorf("the completions for llmos %s are %q, want %q", line, got, want)
		}
	}
	for what, ask := range map[string]completionDialer{
		"no credentials": func(*cobra.Command) (pb.ClusterServiceClient, func(), error) { return nil, nil, errors.New("none") },
		"a cluster that is silent": func(*cobra.Command) (pb.ClusterServiceClient, func(), error) {
			return fakeCompletionClient{hangs: true}, func() {}, nil
		},
		"credentials on a dead disk": func(*cobra.Command) (pb.ClusterServiceClient, func(), error) { select {} },
	} {
		if got := complete(ask, "logs "); got != ":36\n" {
			t.Errorf("%s: the completions for llmos logs are %q, want no suggestions (\":36\n\")", what, got)
		}
	}
}
