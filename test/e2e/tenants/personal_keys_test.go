package tenants

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// startKeyTestbed starts a cluster in which red and blue each serve a model with the team's name.
func startKeyTestbed(t *testing.T) *ownerTestbed {
	c := startOwnerTestbed(t)
	c.deployModelService(c.users["rita"], "red-chat", "red", "red")
	c.deployModelService(c.users["bea"], "blue-chat", "blue", "blue")
	return c
}

func (c *ownerTestbed) createKey(u *loggedInUser, flags ...string) string {
	c.T.Helper()
	return c.mustRunCLI(u, append([]string{"key", "create", "--quiet"}, flags...)...)
}

func (c *ownerTestbed) wantModelStatus(key, model string, want int) {
	c.T.Helper()
	status, text := c.sendHTTPRequest("POST", "http://"+c.gateway+"/v1/chat/completions", key, `{"model": "`+model+`"}`)
	if status != want {
		c.T.Errorf("a request for the model %s returned %d %s, want %d", model, status, text, want)
	}
}

func (c *ownerTestbed) wantCLIError(u *loggedInUser, want string, args ...string) {
	c.T.Helper()
	if out, err := c.runCLI(u, args...); err == nil || !strings.Contains(out, want) {
		c.T.Errorf("llmos %s as %s printed %q, want an error with %q", strings.Join(args, " "), u.name, out, want)
	}
}

func batchRequest(model string) string {
	return `{"custom_id": "1", "method": "POST", "url": "/v1/chat/completions", "body": {"model": "` + model + `"}}`
}

func TestPersonalKeyHasOnlyMembersRights(t *testing.T) {
	c := startKeyTestbed(t)
	rita, bea := c.users["rita"], c.users["bea"]
	c.addUser("ralf", "member", "red")
	ralf := c.users["ralf"]

	key := c.createKey(rita, "--name", "app")
	c.wantModelStatus(key, "red", http.StatusOK)
	c.wantModelStatus(key, "blue", http.StatusNotFound)
	c.wantCLIError(rita, "rita is not allowed to call services", "key", "create", "--queue", "blue")
	c.wantCLIError(rita, "rita is not allowed to create API keys for control endpoints", "key", "create", "--queue", "red", "--control")
	c.wantCLIError(c.users["vera"], "vera is not allowed to use API keys", "key", "create")

	// Each user has separate names, and a member sees no other user's key.
	ralfsKey := c.createKey(ralf, "--name", "app")
	operatorsKey := c.createKey(c.olga, "--name", "app", "--queue", "red")
	if out := c.mustRunCLI(rita, "key", "ls"); !regexp.MustCompile(`^ID .*\n\w+ +app +red +rita .* with login +-$`).MatchString(out) {
		t.Errorf("llmos key ls printed this table, want only the key of rita:\n%s", out)
	}
	c.wantCLIError(rita, "there is no API key", "key", "rm", ralfsKey)
	c.wantCLIError(rita, "there is no API key", "key", "rm", operatorsKey)
	c.wantCLIError(bea, "there is no API key", "key", "rm", key)
	c.mustRunCLI(c.olga, "key", "rm", "app")
	c.waitForKeyStatus(operatorsKey, http.StatusUnauthorized)
	c.mustRunCLI(c.olga, "key", "rm", ralfsKey)
	c.mustRunCLI(rita, "key", "rm", "app")
	c.waitForKeyStatus(key, http.StatusUnauthorized)

	// A batch reaches every queue of the member.
	c.mustRunCLI(bea, "user", "role", "ralf", "member", "--queue", "blue")
	for _, model := range []string{"red", "blue"} {
		file := filepath.Join(t.TempDir(), "requests.jsonl")
		c.Must(os.WriteFile(file, []byte(batchRequest(model)), 0o600))
		c.mustRunCLI(ralf, "batch", file)
	}

	// All keys share the limit of the queue.
	limited := &pb.Queue{Name: "red", Weight: 1, Requests: &pb.RateLimit{RequestsPerMin: 1}}
	_, err := c.admin.SetQueues(c.Ctx, &pb.SetQueuesRequest{Queues: []*pb.Queue{limited}})
	c.Must(err)
	c.wantModelStatus(c.createKey(rita), "red", http.StatusOK)
	c.wantModelStatus(c.createKey(rita, "--requests-per-min", "1000"), "red", http.StatusTooManyRequests)
}

func TestPersonalKeyEndsWithLoginOrRole(t *testing.T) {
	c := startOwnerTestbed(t)
	for name, end := range map[string]func(u *loggedInUser){
		"leaves":  func(u *loggedInUser) { c.mustRunCLI(u, "logout") },
		"revoked": func(u *loggedInUser) { c.mustRunCLI(nil, "user", "revoke", u.name) },
		"demoted": func(u *loggedInUser) { c.mustRunCLI(c.olga, "user", "role", u.name, "viewer", "--queue", "red") },
	} {
		c.addUser(name, "member", "red")
		key := c.createKey(c.users[name])
		c.waitForKeyStatus(key, http.StatusOK)
		end(c.users[name])
		c.waitForKeyStatus(key, http.StatusUnauthorized)
	}

	guest := &loggedInUser{name: "guest", dir: filepath.Join(t.TempDir(), "guest")}
	token := c.mustRunCLI(c.olga, "token", "create", "--quiet", "--for", "guest", "--role", "member", "--queue", "red",
		"--ttl", "1h", "--expire-login")
	c.mustRunCLI(guest, "login", token, "--server", c.Servers[0].Addr)
	c.createKey(guest, "--expires", "30d")
	keys, err := c.admin.ListAccessKeys(c.Ctx, &pb.ListAccessKeysRequest{})
	c.Must(err)
	const hourMS = 3_600_000
	if len(keys.Keys) != 1 || keys.Keys[0].ExpiresMs == 0 || keys.Keys[0].ExpiresMs > keys.Keys[0].CreatedMs+hourMS {
		t.Errorf("the cluster has the keys %v, want one key that expires with the login of guest", keys.Keys)
	}
}

func TestTaskCallsServicesWithKeyThatEndsWithAttempt(t *testing.T) {
	c := startKeyTestbed(t)
	c.mustRunCLI(nil, "user", "role", "olga", "member", "--queue", "blue")
	loginsKey := c.createKey(c.olga)
	script := fmt.Sprintf(`cd $(mktemp -d); echo '%s' >red.jsonl; echo '%s' >blue.jsonl
$LLMOS_PROGRAM batch red.jsonl; red=$?
$LLMOS_PROGRAM batch blue.jsonl; blue=$?
$LLMOS_PROGRAM key rm %s
echo red=$red blue=$blue key=$($LLMOS_PROGRAM key create --quiet).; sleep 3600`, batchRequest("red"), batchRequest("blue"), loginsKey)

	for _, job := range []struct {
		name, fields string
		reachesBlue  bool
	}{{"plain", "retries: 0", false}, {"driver", "may: [submit]", true}} {
		c.run(job.name, script, job.fields)
		log := c.WaitForLog(job.name+"-1", "key=")
		got := regexp.MustCompile(`red=0 blue=(\d+) key=(\S+)\.`).FindStringSubmatch(log)
		if got == nil || (got[1] == "0") != job.reachesBlue {
			t.Fatalf("job %s printed this log, want a key, a batch in red, and a batch in blue = %t:\n%s", job.name, job.reachesBlue, log)
		}
		c.wantModelStatus(got[2], "red", http.StatusOK)
		c.mustRunCLI(c.olga, "stop", job.name)
		c.waitForKeyStatus(got[2], http.StatusUnauthorized)
	}
	c.wantModelStatus(loginsKey, "red", http.StatusOK)
}
