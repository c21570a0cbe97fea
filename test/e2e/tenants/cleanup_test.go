package tenants

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/creack/pty"
)

func TestOnlyUsersWhoMayStopJobCanDeleteIt(t *testing.T) {
	c := startSlurmCluster(t)
	c.addUser("mia", "member", "red")
	owner := c.users["mia"]
	ids := []string{c.submitJob(owner, c.shellJobSpec("first", "red", "true")), c.submitJob(owner, c.shellJobSpec("second", "red", "true"))}
	for _, id := range ids {
		c.waitForJobAs(owner, id, isFinished)
	}
	for _, name := range []string{"rita", "bea"} {
		if out, err := c.runCLI(c.users[name], "rm", ids[0]); err == nil {
			t.Errorf("llmos rm by %s succeeded, want an error: %s", name, out)
		}
		if out, _ := c.runCLI(c.users[name], "rm", "--all", "--user", "mia"); strings.Contains(out, "deleted") {
			t.Errorf("llmos rm --all --user mia by %s printed %q, want no deletion", name, out)
		}
	}
	for i, name := range []string{"mia", "olga"} {
		if out := c.mustRunCLI(c.users[name], "rm", ids[i]); !strings.Contains(out, "deleted "+ids[i]) {
			t.Errorf("llmos rm by %s printed %q, want the deletion of %s", name, out, ids[i])
		}
	}
}

// runOnTerminal runs a CLI command as u on a pseudo-terminal with typed input. It returns all output.
func (c *tenantCluster) runOnTerminal(u *loggedInUser, input string, args ...string) (output string, _ error) {
	cmd := c.Command(c.Ctx, args...)
	cmd.Env = append(cmd.Env, "LLMOS_CLIENT_DIR="+u.dir)
	tty, err := pty.Start(cmd)
	c.Must(err)
	defer func() { _ = tty.Close() }()
	_, err = io.WriteString(tty, input)
	c.Must(err)
	var out bytes.Buffer
	_, _ = out.ReadFrom(tty) // the read fails when the command exits
	return out.String(), cmd.Wait()
}

func TestDeletionAsksOnlyOnTerminal(t *testing.T) {
	c := startSlurmCluster(t)
	rita, olga := c.users["rita"], c.users["olga"]
	file := filepath.Join(t.TempDir(), "file")
	c.Must(os.WriteFile(file, []byte("text"), 0o600))
	for _, name := range []string{"asked", "confirmed", "scripted", "own", "selected"} {
		c.mustRunCLI(rita, "data", "push", file, name, "--queue", "red")
	}
	c.waitForJobAs(rita, c.submitJob(rita, c.shellJobSpec("done", "red", "true")), isFinished)
	for _, step := range []struct {
		user           *loggedInUser
		command, input string
		prompt         string // empty if the command must not ask
	}{
		{olga, "data rm asked@1", "n", "This deletes asked@1, with data that belongs to rita."},
		{olga, "data rm --all asked", "y", "This deletes all versions of artifact asked, with data that belongs to rita."},
		{olga, "data rm confirmed@1 --yes", "n", ""},
		{rita, "data rm own@1", "n", ""},
		{olga, "data rm --match sel* --user rita", "n", "This deletes selected@1."},
		{rita, "rm --all", "n", "This deletes the logs, checkpoints and files of done-1."},
		{rita, "rm --all --yes", "n", ""},
	} {
		out, err := c.runOnTerminal(step.user, step.input+"\n", strings.Fields(step.command)...)
		wantPrompt := step.prompt != ""
		wantDeleted := !wantPrompt || step.input == "y"
		if strings.Contains(out, "Continue?") != wantPrompt || !strings.Contains(out, step.prompt) || (err == nil) != wantDeleted {
			t.Errorf("llmos %s printed %q and returned %v, want the prompt %q and success: %t", step.command, out, err, step.prompt,
				wantDeleted)
		}
	}
	c.wantWords(olga, "data rm scripted@1", "deleted", "scripted@1")
}
