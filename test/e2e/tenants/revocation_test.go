package tenants

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"llmos/fsm/access"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

// ownerTestbed is a cluster in which the operator olga creates things that act for her.
type ownerTestbed struct {
	*tenantCluster
	olga     *loggedInUser
	receiver *httptest.Server
	heard    sync.Map // the destinations that received the end of the job probe-1
}

func startOwnerTestbed(t *testing.T) *ownerTestbed {
	c := &ownerTestbed{tenantCluster: startSlurmCluster(t)}
	c.olga = c.users["olga"]
	c.receiver = httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if strings.Contains(string(body), "probe-1") {
			c.heard.Store(r.URL.Path, true)
		}
	}))
	t.Cleanup(c.receiver.Close)
	c.mustRunCLI(nil, "notify", "allow", c.receiver.URL)
	return c
}

const smallTask = "resources: {cpu: 10m, memory: 128Mi}"

// run submits a job of olga with the given fields.
func (c *ownerTestbed) run(name, script, fields string) {
	c.T.Helper()
	path := filepath.Join(c.T.TempDir(), "job.yaml")
	c.Must(os.WriteFile(path, fmt.Appendf(nil, "{name: %s, queue: red, command: %q, %s, %s}", name, script, smallTask, fields), 0o600))
	c.mustRunCLI(c.olga, "run", "--no-environment", path)
}

// startTrainer starts a job that saves a checkpoint when it starts, and another when it is stopped.
func (c *ownerTestbed) startTrainer() {
	const script = `save() { mkdir -p out/$1.tmp; echo $1 > out/$1.tmp/model; mv out/$1.tmp out/step-$1; }
trap 'save 2; exit 0' TERM; save 1; sleep 3600 & wait`
	c.run("train", script, "checkpoint: {path: out, each: {command: echo up; sleep 3600, "+smallTask+"}}")
	c.WaitForOutput("up", "logs", "train-eval-1")
}

// startRun starts a job with a service, and returns the service key.
func (c *ownerTestbed) startRun() string {
	c.run("rl", "echo key=$LLMOS_SERVICE_KEY.; sleep 3600", "services: [{name: reward, command: exec python3 -m http.server $LLMOS_PORT_HTTP, "+smallTask+"}]")
	c.WaitForLog("rl-1", "key=")
	return strings.TrimSpace(c.mustRunCLI(c.olga, "exec", "-n", "rl-1", "--", "printenv", "LLMOS_SERVICE_KEY"))
}

func (c *ownerTestbed) waitForKeyStatus(key string, want int) {
	c.T.Helper()
	wait.NoError(c.T, func() error {
		req, err := http.NewRequestWithContext(c.Ctx, http.MethodGet, "http://"+c.gateway+"/v1/models", nil)
		c.Must(err)
		req.Header.Set("Authorization", "Bearer "+key)
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return err
		}
		resp.Body.Close()
		if resp.StatusCode != want {
			return fmt.Errorf("the gateway returned status %d, want %d", resp.StatusCode, want)
		}
		return nil
	})
}

func (c *ownerTestbed) subscribe(u *loggedInUser) {
	_, err := pb.NewNotifyServiceClient(u.conn).AddDestination(c.Ctx, &pb.AddDestinationRequest{Name: "hook", Kind: pb.DestinationKind_DESTINATION_KIND_WEBHOOK,
		Address: c.receiver.URL + "/" + u.name, Queue: "red", Events: []pb.NotifyEvent{pb.NotifyEvent_NOTIFY_EVENT_FINISHED}})
	c.Must(err)
}

func (c *ownerTestbed) wantLockedOut(u *loggedInUser) {
	if out, err := c.runCLI(u, "ps"); err == nil || !strings.Contains(out, "was revoked") {
		c.T.Errorf("llmos ps as %s printed %q, want a rejection of the revoked login", u.name, out)
	}
}

func (c *ownerTestbed) waitForEnd(ids ...string) {
	for _, id := range ids {
		c.WaitForJob(id, "its end", isFinished)
	}
}

func (c *ownerTestbed) delegatesOfOlga() map[string]int32 {
	resp, err := pb.NewAccessServiceClient(c.dialServer(c.ClientDir())).ListPeople(c.Ctx, &pb.ListPeopleRequest{})
	c.Must(err)
	for _, view := range resp.People {
		if view.Person.Name == "olga" {
			return view.Delegates
		}
	}
	c.T.Fatal("olga is not in the list of users")
	return nil
}

// delegateMakers has a function for each kind of delegate. The function creates delegates of olga, and
// returns a check that they have ended.
var delegateMakers = map[*access.DelegateKind]func(*ownerTestbed) (checkEnded func()){
	access.OwnCredential: func(c *ownerTestbed) func() {
		return func() { c.wantLockedOut(c.olga) }
	},
	access.CreatedCredential: func(c *ownerTestbed) func() {
		newToken := func() string {
			return c.mustRunCLI(c.olga, "token", "create", "--quiet", "--for", "guest", "--role", "member", "--queue", "red")
		}
		guest := &loggedInUser{name: "guest", dir: filepath.Join(c.T.TempDir(), "guest"), token: newToken()}
		c.mustRunCLI(guest, "login", newToken(), "--server", c.Servers[0].Addr)
		return func() {
			c.wantLockedOut(guest)
			guest.dir += "-again"
			if out, err := c.runCLI(guest, "login", guest.token, "--server", c.Servers[0].Addr); err == nil {
				c.T.Errorf("the unused token still logs in: %s", out)
			}
		}
	},
	access.APIKey: func(c *ownerTestbed) func() {
		resp, err := c.olga.api.CreateAccessKey(c.Ctx, &pb.CreateAccessKeyRequest{Queue: "red"})
		c.Must(err)
		c.waitForKeyStatus(resp.Key, http.StatusOK)
		return func() { c.waitForKeyStatus(resp.Key, http.StatusUnauthorized) }
	},
	access.PersonalKey: func(c *ownerTestbed) func() {
		key := c.createKey(c.olga)
		c.waitForKeyStatus(key, http.StatusOK)
		return func() { c.waitForKeyStatus(key, http.StatusUnauthorized) }
	},
	access.ServiceKey: func(c *ownerTestbed) func() {
		key := c.startRun()
		c.waitForKeyStatus(key, http.StatusOK)
		return func() {
			c.waitForKeyStatus(key, http.StatusUnauthorized)
			c.waitForEnd("rl-1", "rl-reward-1")
		}
	},
	access.Destination: func(c *ownerTestbed) func() {
		c.subscribe(c.olga)
		c.subscribe(c.users["rita"])
		return func() {
			c.submitJob(c.users["rita"], c.shellJobSpec("probe", "red", "true"))
			wait.For(c.T, "the notification for rita", func() bool {
				_, heard := c.heard.Load("/rita")
				return heard
			})
			if _, heard := c.heard.Load("/olga"); heard {
				c.T.Error("the destination of olga received an event")
			}
		}
	},
	access.Job: func(c *ownerTestbed) func() {
		c.startTrainer()
		c.run("sweep", "sleep 3600", "array: 2")
		c.run("next", "sleep 3600", "after: [train]")
		c.run("driver", "$LLMOS_PROGRAM run --name child --cpu 10m --workdir / -- sleep 3600; sleep 3600", "may: [submit]")
		c.WaitForLog("driver-1", "child-1")
		batch := c.sbatchInRed(c.olga, "sleep 3600")
		return func() { c.waitForEnd("train-1", "train-eval-1", "sweep-1", "next-1", "driver-1", "child-1", batch) }
	},
	access.CronRun: func(c *ownerTestbed) func() {
		c.run("tick", "echo started; sleep 3600", `cron: "@every 1s"`)
		c.WaitForOutput("started", "logs", "tick-1_0")
		return func() { c.waitForEnd("tick-1", "tick-1_0") }
	},
}

func TestRevocationEndsEverythingThatActsForUser(t *testing.T) {
	c := startOwnerTestbed(t)
	var checks []func()
	for _, kind := range access.DelegateKinds {
		if delegateMakers[kind] == nil {
			t.Fatalf("delegateMakers lacks the kind %s", kind.Name)
		}
		checks = append(checks, delegateMakers[kind](c))
		if c.delegatesOfOlga()[kind.Name] == 0 {
			t.Errorf("the list of users has no %s of olga", kind.Name)
		}
	}
	if out := c.mustRunCLI(nil, "user", "ls"); !regexp.MustCompile(`olga +11 +4 +3 +1 `).MatchString(out) {
		t.Errorf("llmos user ls printed this table, want 11 jobs, 4 tokens, 3 keys and 1 destination for olga:\n%s", out)
	}
	out := c.mustRunCLI(nil, "user", "revoke", "olga", "--stop-jobs", "--revoke-created")
	if !strings.Contains(out, "deleted notification destinations: hook\n") {
		t.Errorf("llmos user revoke printed this text, want the deleted destination:\n%s", out)
	}
	for _, check := range checks {
		check()
	}
	if left := c.delegatesOfOlga(); len(left) > 0 {
		t.Errorf("olga still has the delegates %v, want none", left)
	}
}

func TestRevokedUsersJobsRestartButCreateNoJobs(t *testing.T) {
	c := startOwnerTestbed(t)
	c.mustRunCLI(nil, "user", "account", "olga", "daemon")
	c.startTrainer()
	key := c.startRun()
	c.run("tick", "true", `cron: "@every 1s"`)
	if out := c.mustRunCLI(nil, "key", "ls"); strings.Contains(out, "job rl-1") {
		t.Errorf("llmos key ls lists the service key of a user who has access:\n%s", out)
	}

	c.mustRunCLI(nil, "user", "revoke", "olga")
	c.WaitForOutput("the access of the owner olga was revoked", "why", "tick-1")
	c.mustRunCLI(nil, "stop", "train-1")
	c.WaitForOutput(`evaluation "eval" was rejected for the checkpoint at step 2: the access of the owner olga was revoked`, "why", "train-1")
	c.WaitForOutput("job rl-1", "key", "ls")
	c.waitForKeyStatus(key, http.StatusOK)

	c.mustRunCLI(nil, "key", "rm", key)
	_, err := c.admin.UpdateJobs(c.Ctx, &pb.UpdateJobsRequest{JobIds: []string{"rl-1"}, Change: &pb.JobChange{Requeue: true}})
	c.Must(err)
	c.WaitForJob("rl-1", "its second attempt", func(v *pb.JobView) bool { return v.Job.Epoch == 2 && v.Attempt.GetRunningMs() > 0 })
	c.waitForKeyStatus(key, http.StatusUnauthorized)
	c.WaitForOutput("the job's service key was revoked, so the gateways reject the job's requests", "why", "rl-1")
}
