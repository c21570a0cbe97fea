package kubernetes

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
	"llmos/transport"
)

const (
	serverPods = "--selector=app.kubernetes.io/component=server"
	agentPods  = "--selector=app.kubernetes.io/component=agent"
)

// release is an installation of the chart in a private Kubernetes cluster.
type release struct {
	node, kubectl, llmos command
	chart, clusterID     string
}

func TestChartPassesLintAndRejectsInvalidValues(t *testing.T) {
	chart := packageFile(t, "chart.tgz")
	helm := command{filepath.Join(os.Getenv("KUBE_TOOLS"), "bin/helm")}
	helm.must(t, "lint", "--strict", chart)
	helm.must(t, "lint", "--strict", chart, "--set", "server.replicas=5,server.antiAffinity=required,agent.gpus=0,agent.cpu=500m")
	for _, value := range []string{"server.replicas=2", "agent.gpu=1", "agent.memory=16", "agent.terminationGracePeriodSeconds=5"} {
		if _, err := helm.run("template", chart, "--set", value); err == nil || !strings.Contains(err.Error(), "schema") {
			t.Errorf("helm template --set %s returned %v, want a schema error", value, err)
		}
	}
	for _, name := range []string{"team.a", "1gpu"} {
		if _, err := helm.run("template", name, chart); err == nil || !strings.Contains(err.Error(), "is not valid in the name of a Service") {
			t.Errorf("helm template %s returned %v, want a rejection of the release name", name, err)
		}
	}
}

func TestHelmRelease(t *testing.T) {
	t.Parallel()
	r := install(t)
	for _, step := range []struct {
		name string
		run  func(*testing.T)
	}{
		{"AgentsOfferTheirLimits", r.agentsOfferTheirLimits},
		{"NotesLogIn", r.notesLogIn},
		{"JobSurvivesDeletedPods", r.jobSurvivesDeletedPods},
		{"AllServersChangeAddress", r.allServersChangeAddress},
		{"LostVolumeRejoins", r.lostVolumeRejoins},
		{"AgentTokenIsReplaced", r.agentTokenIsReplaced},
		{"UpgradeKeepsState", r.upgradeKeepsState},
		{"ReinstallKeepsState", r.reinstallKeepsState},
	} {
		passed := t.Run(step.name, func(t *testing.T) {
			step.run(t)
			r.waitUntilHealthy(t)
			r.checkTokensAreHidden(t)
		})
		if !passed {
			return
		}
	}
}

func install(t *testing.T) *release {
	r := &release{chart: packageFile(t, "chart.tgz")}
	cluster := command{"env", "KUBE_DIR=" + filepath.Join(t.TempDir(), "k"), "./cluster"}
	r.node = cluster.with("exec")
	r.kubectl = r.node.with("kubectl")
	r.llmos = r.kubectl.with("exec", "llmos-server-1", "--", "llmos")
	t.Cleanup(func() {
		if t.Failed() {
			for _, args := range [][]string{{"get", "pods,events", "-o", "wide"}, {"logs", "-l", "app.kubernetes.io/name=llmos", "--all-containers", "--prefix", "--tail=40"}} {
				t.Log(r.kubectl.run(args...))
			}
			t.Log(r.llmos.run("nodes", "-o", "json"))
		}
		cluster.must(t, "down")
	})
	cluster.must(t, "up")
	r.node.must(t, "testdata/setup.sh", packageFile(t, "image-amd64.tar"))
	r.helm(t, "install")
	r.clusterID = r.waitUntilHealthy(t).ClusterId
	return r
}

func (r *release) helm(t *testing.T, verb string, args ...string) {
	t.Helper()
	r.node.with("helm", verb, "llmos", r.chart, "--values", "testdata/values.yaml", "--wait", "--timeout", "5m").must(t, args...)
}

// waitUntilHealthy waits for the original cluster with three voters, two ready nodes and no other
// members. The Secret must have no server tokens.
func (r *release) waitUntilHealthy(t *testing.T) *pb.ClusterStatus {
	t.Helper()
	r.kubectl.must(t, "rollout", "status", "statefulset/llmos-server", "deployment/llmos-agent", "--timeout=5m")
	status := &pb.ClusterStatus{}
	wait.NoError(t, func() error {
		if err := r.llmos.query(status, "status"); err != nil {
			return err
		}
		if r.clusterID != "" && status.ClusterId != r.clusterID {
			return wait.Permanent(fmt.Errorf("the cluster ID is %s, want %s", status.ClusterId, r.clusterID))
		}
		if len(status.Servers) != 3 || slices.ContainsFunc(status.Servers, func(s *pb.ServerStatus) bool { return !s.Voter || !s.Reachable }) {
			return fmt.Errorf("the servers are %v, want three reachable voters", status.Servers)
		}
		if keys := r.kubectl.must(t, "get", "secret", "llmos-join", "--template={{range $key, $_ := .data}}{{$key}} {{end}}"); keys != "agent-token cluster-id keys-revision" {
			return fmt.Errorf("the Secret has the keys %q, want agent-token, cluster-id and keys-revision", keys)
		}
		return checkNodes(r.llmos, 2)
	})
	return status
}

func (r *release) podField(t *testing.T, selector, field string) []string {
	t.Helper()
	return strings.Fields(r.kubectl.must(t, "get", "pods", selector, "-o", "jsonpath={.items[*]."+field+"}"))
}

func (r *release) checkTokensAreHidden(t *testing.T) {
	t.Helper()
	for where, text := range map[string]string{
		"a log":            r.node.must(t, "sh", "-c", "cat /var/log/pods/llmos_*/*/*.log || true"),
		"a command line":   r.node.must(t, "ps", "-eww", "-o", "args"),
		"the Helm release": r.node.must(t, "helm", "get", "all", "llmos"),
	} {
		if strings.Contains(text, "llmos1.c-") {
			t.Errorf("%s contains a token", where)
		}
	}
}

func (r *release) agentsOfferTheirLimits(t *testing.T) {
	if got := r.podField(t, agentPods, `spec.containers[0].resources.requests.nvidia\.com/gpu`); !slices.Equal(got, []string{"2", "2"}) {
		t.Errorf("the agent pods request %v GPUs, want 2 each", got)
	}
	var list pb.ListNodesResponse
	if err := r.llmos.query(&list, "nodes"); err != nil {
		t.Fatal(err)
	}
	for _, view := range list.Nodes {
		if n := view.Node; n.CpuMilli != 1000 || n.MemoryBytes > 2<<30 {
			t.Errorf("node %s offers %d millicores and %d bytes, want 1000 and at most 2 GiB", n.Name, n.CpuMilli, n.MemoryBytes)
		}
	}
	const probe = `df --output=fstype,size -h /dev/shm | tail -1 | xargs
SSL_CERT_FILE=$(mktemp); export SSL_CERT_FILE; echo "$CA" >"$SSL_CERT_FILE"
python3 -c 'import http.client as h; c = h.HTTPSConnection("llmos-gateway", 7380)
c.request("GET", "/v1/models"); print(c.getresponse().status)'
cat /proc/[0-9]*/environ 2>/dev/null | grep -ac 'llmos1[.]c-' || true`
	script := "CA='" + r.llmos.must(t, "key", "ca") + "'\n" + probe
	if got, want := r.llmos.must(t, "run", "--follow", "--", "bash", "-c", script), "tmpfs 256M\n401\n0"; got != want {
		t.Errorf("a task printed %q for /dev/shm, the gateway's status and the number of readable tokens, want %q", got, want)
	}
}

// notesLogIn runs the commands of NOTES.txt on the node, where the pods' DNS names do not resolve.
func (r *release) notesLogIn(t *testing.T) {
	bin := filepath.Join(os.Getenv("LLMOS_TEST_PACKAGES"), "../release/linux-amd64")
	script := fmt.Sprintf("set -e; trap 'kill $(jobs -p)' EXIT; export USER=ann HOME=%q PATH=%q:$PATH\n", t.TempDir(), bin)
	for line := range strings.Lines(r.node.must(t, "helm", "get", "notes", "llmos")) {
		if strings.HasPrefix(line, "  ") {
			script += line
		}
	}
	script += "llmos run --follow --workdir / -- id -un"
	if out := r.node.must(t, "bash", "-c", script); !strings.Contains(out, "llmos-agent-") || !strings.HasSuffix(out, "train") {
		t.Errorf("the commands printed %q, want the nodes and the task's user", out)
	}
}

func (r *release) jobSurvivesDeletedPods(t *testing.T) {
	status := r.waitUntilHealthy(t)
	leader, _, _ := strings.Cut(status.LeaderAddr, ".")
	agent := r.podField(t, agentPods, "metadata.name")[0]
	r.llmos.must(t, "run", "deploy/jobs/charlm.yaml")
	wait.For(t, "the first checkpoint", func() bool {
		return r.node.must(t, "find", "/var/lib/volumes/shared", "-path", "*charlm*", "-type", "f", "-size", "+100k", "-ignore_readdir_race") != ""
	})
	r.kubectl.must(t, "delete", "pod", leader, agent)
	r.waitUntilHealthy(t)

	job := finishedJob(t, r.llmos, "charlm")
	if job.Epoch < 2 || job.RetriesLeft != job.Spec.Retries {
		t.Errorf("the job had %d attempts and has %d of %d retries left, want a second attempt and all retries", job.Epoch, job.RetriesLeft, job.Spec.Retries)
	}
	if log := r.llmos.must(t, "logs", "charlm"); !regexp.MustCompile(`"resumed_from":[1-9]`).MatchString(log) {
		t.Errorf("the job did not resume from a checkpoint:\n%s", log)
	}
}

func (r *release) allServersChangeAddress(t *testing.T) {
	for _, kill := range []bool{false, true} {
		before := r.podField(t, serverPods, "status.podIP")
		if kill { // Stopped processes cannot announce their departure before the kubelet kills them.
			r.node.must(t, "sh", "-c", "kill -STOP $(pgrep -u 10001 -f '^llmos server')")
			r.kubectl.must(t, "delete", "pods", serverPods, "--grace-period=1")
		} else {
			r.kubectl.must(t, "delete", "pods", serverPods)
		}
		r.waitUntilHealthy(t)
		if after := r.podField(t, serverPods, "status.podIP"); slices.ContainsFunc(after, func(ip string) bool { return slices.Contains(before, ip) }) {
			t.Fatalf("the addresses changed from %v to %v, want only new addresses", before, after)
		}
		r.llmos.must(t, "run", "--follow", "--gpus", "1", "--", "true")
	}
}

// lostVolumeRejoins erases the volume of the server that bootstrapped the cluster. The Secret is
// erased too, and the other servers are down when that server starts.
func (r *release) lostVolumeRejoins(t *testing.T) {
	r.kubectl.must(t, "scale", "statefulset/llmos-server", "--replicas=0")
	r.kubectl.must(t, "wait", "--for=delete", "pods", serverPods, "--timeout=2m")
	r.node.must(t, "rm", "-r", "/var/lib/volumes/llmos-server-0/server")
	r.kubectl.must(t, "patch", "secret", "llmos-join", "--type=merge", `--patch={"data": null}`)
	r.kubectl.must(t, "scale", "statefulset/llmos-server", "--replicas=1")
	wait.For(t, "the server to wait for the other servers", func() bool {
		log, _ := r.kubectl.run("logs", "llmos-server-0")
		return strings.Contains(log, "waiting for llmos-server-1, llmos-server-2 to report")
	})
	r.kubectl.must(t, "scale", "statefulset/llmos-server", "--replicas=3")
}

func (r *release) agentTokenIsReplaced(t *testing.T) {
	token := func() transport.Token {
		token, err := transport.ParseToken(r.kubectl.must(t, "get", "secret", "llmos-join", `--template={{index .data "agent-token" | base64decode}}`))
		if err != nil {
			t.Fatal(err)
		}
		return token
	}
	old := token()
	r.llmos.must(t, "token", "revoke", old.ID)
	wait.For(t, "a new agent token", func() bool { return token().ID != old.ID })
	r.llmos.must(t, "keys", "rotate", "ca")
	wait.For(t, "an agent token for the new CA", func() bool { return token().CAPin != old.CAPin })
	r.kubectl.must(t, "delete", "pod", r.podField(t, agentPods, "metadata.name")[0])
}

func (r *release) upgradeKeepsState(t *testing.T) {
	r.llmos.must(t, "data", "push", "README.md", "readme")
	const all = "--selector=app.kubernetes.io/name=llmos"
	before := r.podField(t, all, "metadata.uid")
	r.helm(t, "upgrade", "--set", "server.podAnnotations.revision=second,agent.podAnnotations.revision=second")
	r.waitUntilHealthy(t)
	if slices.ContainsFunc(r.podField(t, all, "metadata.uid"), func(uid string) bool { return slices.Contains(before, uid) }) {
		t.Error("helm upgrade did not replace every pod")
	}
	finishedJob(t, r.llmos, "charlm")
	r.kubectl.must(t, "exec", "llmos-server-1", "--", "bash", "-c", "llmos data pull readme /tmp/readme && cmp README.md $(find /tmp/readme -type f)")
	r.llmos.must(t, "data", "rm", "--all", "readme") // An artifact would keep its nodes listed after the uninstallation.
}

func (r *release) reinstallKeepsState(t *testing.T) {
	r.node.must(t, "helm", "uninstall", "llmos", "--wait", "--cascade=foreground")
	// Helm can return while an object is still terminating, and the next installation would adopt that object.
	wait.For(t, "the deletion of the workloads", func() bool {
		return r.kubectl.must(t, "get", "deployments,statefulsets,pods", "-o", "name") == ""
	})
	r.helm(t, "install")
	finishedJob(t, r.llmos, "charlm")
}
