package tenants

import (
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestJobNamePrefersOwnJob(t *testing.T) {
	skipUnlessSlowAndRoot(t)
	c := startCluster(t, clusterOptions{})
	run := func(user, command string) (stdout, stderr string, err error) {
		var out, errOut strings.Builder
		cmd := c.Command(c.Ctx, strings.Fields(command)...)
		cmd.Env = append(cmd.Env, "LLMOS_CLIENT_DIR="+c.users[user].dir)
		cmd.Dir = "/"
		cmd.Stdout = &out
		cmd.Stderr = &errOut
		err = cmd.Run()
		return out.String(), errOut.String(), err
	}
	submit := func(user, name, script string, array *pb.ArraySpec) string {
		spec := c.shellJobSpec("", "red", script)
		spec.GenerateName = name
		spec.Array = array
		return c.submitJob(c.users[user], spec)
	}
	const script = "echo started $LLMOS_JOB_ID; exec sleep infinity"
	own := submit("rita", "train", script, nil)
	newer := submit("olga", "train", script, nil)
	ownArray := submit("rita", "sweep", "true", &pb.ArraySpec{Count: 2})
	newerArray := submit("olga", "sweep", "true", &pb.ArraySpec{Count: 3})
	prep := submit("olga", "prep", "true", nil)
	given := submit("olga", "gift", script, nil)
	submit("olga", "gift", "true", nil)
	c.waitForLogAs(c.users["rita"], own, "started")
	c.waitForLogAs(c.users["olga"], newer, "started")
	trainNotice := "llmos: the name train refers to job " + newer + " of user olga\n"
	givenNotice := "llmos: the name gift refers to job " + given + ", which another user wrote\n"
	prepNotice := "llmos: the name prep refers to job " + prep + " of user olga\n"

	for _, tt := range []struct {
		user, command string
		want          string // part of the standard output, or of the error message
		notice        string
		fails         bool
	}{
		{user: "rita", command: "ps -o json train", want: own},
		{user: "olga", command: "ps -o json train", want: newer},
		{user: "vera", command: "ps -o json train", want: newer, notice: trainNotice},
		{user: "rita", command: "ps -o json " + newer, want: newer},
		{user: "rita", command: "ps -o json train prep", want: own, notice: prepNotice},
		{user: "rita", command: "why -o json train", want: own},
		{user: "rita", command: "logs train", want: own},
		{user: "vera", command: "logs train", want: newer, notice: trainNotice},
		{user: "rita", command: "checkpoints -o json train", want: own},
		{user: "rita", command: "exec train -- printenv LLMOS_JOB_ID", want: own},
		{user: "rita", command: "wait -o json prep", want: prep, notice: prepNotice},
		{user: "rita", command: "why -o json sweep_1", want: ownArray + "_1"},
		{user: "olga", command: "why -o json sweep_2", want: newerArray + "_2"},
		{user: "rita", command: "why sweep_2", want: ownArray + "_2", fails: true},
		{user: "rita", command: "run --code shared --name next --after train -- true"},
		{user: "rita", command: "why next", want: own},
		{user: "rita", command: "run --code shared --after prep -- true", notice: prepNotice},
		{user: "rita", command: "run --code shared --after sweep_2 -- true", want: "there is no job", fails: true},
		{user: "rita", command: "run --code shared --checkpoint-path out --resume train -- true", want: own, fails: true},
		{user: "rita", command: "stop -o json train", want: own},
		{user: "olga", command: "ps -o json train", want: "JOB_STATE_RUNNING"},
		{user: "bea", command: "why train", want: `there is no job "train"`, fails: true},
		{user: "olga", command: "give " + newer + " rita"},
		{user: "rita", command: "why -o json train", want: own},
		{user: "rita", command: "run --code shared --checkpoint-path out --resume train -- true", want: own, fails: true},
		{user: "olga", command: "give " + given + " rita"},
		{user: "rita", command: "why -o json gift", want: given, notice: givenNotice},
		{user: "rita", command: "run --code shared --after gift -- true", notice: givenNotice},
	} {
		got, stderr, err := run(tt.user, tt.command)
		if tt.fails {
			got = stderr
		}
		notice := ""
		for line := range strings.Lines(stderr) {
			if strings.Contains(line, "refers to") {
				notice += line
			}
		}
		if (err != nil) != tt.fails || !strings.Contains(got, tt.want) || notice != tt.notice {
			t.Errorf("llmos %s as %s: error %v, output %q, standard error %q; want failure %v, %q and notice %q",
				tt.command, tt.user, err, got, stderr, tt.fails, tt.want, tt.notice)
		}
	}
}
