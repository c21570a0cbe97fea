package notify

import (
	"bytes"
	"net"
	"net/mail"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// python returns a Python command with the packages that `make e2e-notify` installs.
func python(t *testing.T, args ...string) *exec.Cmd {
	packages := os.Getenv("LLMOS_TEST_NOTIFY")
	if packages == "" {
		t.Skip("run make e2e-notify")
	}
	cmd := exec.CommandContext(t.Context(), "python3", args...)
	cmd.Env = append(os.Environ(), "PYTHONPATH="+packages)
	return cmd
}

func TestMailArrivesAtAiosmtpd(t *testing.T) {
	address, maildir := fixture.FreeAddr(t), filepath.Join(t.TempDir(), "mail")
	smtpd := python(t, "-m", "aiosmtpd", "-n", "-l", address, "-c", "aiosmtpd.handlers.Mailbox", maildir)
	c := startCluster(t, rig.Config{Servers: 1, Agents: 1, Devices: "none"})
	c.Must(smtpd.Start())
	t.Cleanup(func() { _ = smtpd.Wait() }) // the test's context kills the process
	wait.NoError(t, func() error {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			return err
		}
		return conn.Close()
	})
	c.MustRun("notify", "allow", "@example.com")
	c.MustRun("notify", "smtp", address, "--from", "llmos@example.com")
	c.MustRun("notify", "add", "mail", "ann@example.com")
	c.MustRun("run", "--name", "train", "--notify", "mail", "--", "false")
	waitForRow(c, `mail +email .* 1 +0 +0 `)

	files, _ := filepath.Glob(filepath.Join(maildir, "new", "*"))
	if len(files) != 1 {
		t.Fatalf("the mailbox has %d mails, want 1", len(files))
	}
	text, err := os.ReadFile(files[0])
	c.Must(err)
	got, err := mail.ReadMessage(bytes.NewReader(text))
	c.Must(err)
	if got.Header.Get("Subject") != "[llmos] Job train-1 failed" || got.Header.Get("X-RcptTo") != "ann@example.com" {
		t.Errorf("the mail has the headers %v, want the failure of train-1 for ann", got.Header)
	}
	t.Logf("received:\n%s", text)
}

func TestStandardWebhooksLibraryAcceptsSignature(t *testing.T) {
	verify := python(t, "-c", `import sys, standardwebhooks
headers = dict(zip(["webhook-id", "webhook-timestamp", "webhook-signature"], sys.argv[2:]))
print(standardwebhooks.Webhook(sys.argv[1]).verify(sys.stdin.read(), headers)["type"])`)
	c := startCluster(t, rig.Config{Servers: 1})
	rc := startReceiver(t, nil)
	key := addWebhook(c, rc, "hook")
	c.MustRun("notify", "test", "hook")
	got := rc.waitFor("hook", "test")
	verify.Args = append(verify.Args, key, got.header.Get("webhook-id"), got.header.Get("webhook-timestamp"), got.header.Get("webhook-signature"))
	verify.Stdin = bytes.NewReader(got.body)
	if out, err := verify.CombinedOutput(); err != nil || strings.TrimSpace(string(out)) != "test" {
		t.Errorf("Webhook.verify() = %v with the output %s, want the payload of type test", err, out)
	}
}
