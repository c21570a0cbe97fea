package e2e

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"llmos/agent/exec/cgroup"
	"llmos/test/harness/rig"
)

// describingServer listens on the address in its first argument, and answers with its LLMOS_HOST and its port.
const describingServer = `
import http.server, os, sys
class H(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200); self.end_headers()
        self.wfile.write(("replica %s %s" % (os.environ["LLMOS_HOST"], os.environ["LLMOS_PORT_HTTP"])).encode())
http.server.ThreadingHTTPServer((sys.argv[1], int(os.environ["LLMOS_PORT_HTTP"])), H).serve_forever()
`

// newHostPair returns a host with a server at 192.0.2.1, and a linked host at 198.51.100.2. Both hosts use one directory.
func newHostPair(t *testing.T) (first, second gatewayHost) {
	first = newGatewayHost(t)
	if !cgroup.DetectHierarchies().CanIsolateQueues(cgroup.RootName) {
		t.Skip("this host cannot filter the connections to tasks")
	}
	second = first
	second.name += "-2"
	const link = `ip netns add $1 && ip -n $1 link set lo up && ip -n $0 link add link0 up type veth peer name link0 netns $1 &&
		ip -n $1 link set link0 up && ip -n $1 addr add 198.51.100.2/32 dev link0 &&
		ip -n $0 route add 198.51.100.2 dev link0 src 192.0.2.1 && ip -n $1 route add 192.0.2.1 dev link0`
	t.Cleanup(func() { _ = exec.Command("ip", "netns", "del", second.name).Run() })
	if out, err := exec.Command("sh", "-c", link, first.name, second.name).CombinedOutput(); err != nil {
		t.Fatalf("cannot link the network namespaces: %v: %s", err, out)
	}
	first.startServer()
	first.expect("", "llmos key create --quiet --queue default > key; mkdir project")
	first.writeProjectFile("server.py", describingServer)
	return first, second
}

func (h gatewayHost) writeProjectFile(name, text string) {
	if err := os.WriteFile(filepath.Join(h.dir, "project", name), []byte(text), 0o644); err != nil {
		h.t.Fatal(err)
	}
}

func (h gatewayHost) stop(job string) { _ = h.command("stop", job).Run() }

func (h gatewayHost) startAgent(name, ip string, flags ...string) (kill func()) {
	token := strings.TrimSpace(h.expect("", "llmos token create --role agent --quiet"))
	agent := h.command(append([]string{"agent", "--join", "192.0.2.1:7300", "--token", token, "--name", name, "--listen", ip + ":7301",
		"--devices", "1xH100-80GB", "--cpu", "8", "--user", "root", "--data-dir", filepath.Join(h.dir, name)}, flags...)...)
	if err := agent.Start(); err != nil {
		h.t.Fatal(err)
	}
	kill = func() {
		_ = agent.Process.Kill()
		_ = agent.Wait()
	}
	h.t.Cleanup(kill)
	h.await("ready", "llmos nodes | grep \"^"+name+" \"")
	return kill
}

// serveAndDescribe deploys the service web, and returns the replica's LLMOS_HOST and port as the gateway reports them.
func (h gatewayHost) serveAndDescribe(file string) (host, port string) {
	h.writeProjectFile("web.yaml", file)
	h.expect("", "cd project; llmos serve web.yaml")
	words := strings.Fields(h.expect("replica ", listModels+"http://127.0.0.1:7380/services/web/"))
	return words[1], words[2]
}

// callDirectly returns a command that prints the answer of addr, or "no answer".
func callDirectly(addr string) string {
	return "curl -s --noproxy '*' --connect-timeout 1 http://" + addr + "/ || echo no answer"
}

// TestReplicaAnswersOnlyThroughGateway runs a program that ignores LLMOS_HOST, on another host than the gateway.
func TestReplicaAnswersOnlyThroughGateway(t *testing.T) {
	gateway, node := newHostPair(t)
	killAgent := node.startAgent("node", "198.51.100.2")
	defer gateway.stop("web")
	_, port := gateway.serveAndDescribe(`{name: web, code: upload, command: "exec timeout 120 python3 server.py 0.0.0.0",
  service: {health: /}}`)

	gateway.expect("no answer", callDirectly("198.51.100.2:"+port))
	gateway.expect("replica ", fmt.Sprintf("llmos exec -n web-1_0 -- sh -c %q", callDirectly("127.0.0.1:"+port)))
	fromTask := callDirectly("127.0.0.1:"+port) + "; " + callDirectly("198.51.100.2:"+port)
	gateway.expect("no answer\nno answer", fmt.Sprintf("cd project; llmos run --follow -- sh -c %q", fromTask))

	killAgent() // the replica closes each connection, so the gateway must connect again
	gateway.expect("replica ", listModels+"http://127.0.0.1:7380/services/web/")
	node.startAgent("node", "198.51.100.2")
}

// TestReplicaListensOnLoopbackWithoutPortFilter uses an agent that cannot isolate, like an agent without root.
func TestReplicaListensOnLoopbackWithoutPortFilter(t *testing.T) {
	gateway, node := newHostPair(t)
	node.startAgent("node", "198.51.100.2", "--no-landlock")
	defer gateway.stop("web")
	host, _ := gateway.serveAndDescribe(`{name: web, code: upload, command: "exec timeout 120 python3 server.py $LLMOS_HOST",
  service: {health: /}}`)
	if host != "127.0.0.1" {
		t.Errorf("the replica has LLMOS_HOST=%s, want 127.0.0.1", host)
	}
}

// startAgentWithoutRoot starts an agent as the Unix user nobody.
func (h gatewayHost) startAgentWithoutRoot(name, ip string) {
	const prepare = `chmod 755 . ..; install -d -o 65534 %[1]s; install "$(command -v llmos)" %[1]s/llmos
		llmos token create --role agent --quiet`
	token := strings.TrimSpace(h.expect("", fmt.Sprintf(prepare, name)))
	home := filepath.Join(h.dir, name)
	agent := exec.CommandContext(h.t.Context(), "nsenter", "--net=/run/netns/"+h.name, "--setuid=65534", "--setgid=65534",
		home+"/llmos", "agent", "--join", "192.0.2.1:7300", "--token", token, "--name", name, "--listen", ip+":7301",
		"--devices", "1xH100-80GB", "--cpu", "8", "--data-dir", home+"/data")
	agent.Dir = home
	agent.Env = []string{"HOME=" + home, "PATH=/usr/local/bin:/usr/bin:/bin"}
	if err := agent.Start(); err != nil {
		h.t.Fatal(err)
	}
	h.t.Cleanup(func() { _ = agent.Wait() }) // the end of the test kills the agent
	h.await("ready", "llmos nodes | grep \"^"+name+" \"")
}

// TestAgentWithoutRootClosesReplicaOnAllInterfaces runs programs that ignore LLMOS_HOST.
func TestAgentWithoutRootClosesReplicaOnAllInterfaces(t *testing.T) {
	gateway, node := newHostPair(t)
	node.startAgentWithoutRoot("node", "198.51.100.2")
	defer gateway.stop("web")
	_, port := gateway.serveAndDescribe(`{name: web, code: upload, command: "exec timeout 120 python3 server.py 0.0.0.0",
  service: {health: /}}`)
	gateway.await("no answer", callDirectly("198.51.100.2:"+port))
	gateway.expect("replica ", listModels+"http://127.0.0.1:7380/services/web/")

	// The shim cannot reach the sockets of a process that is not dumpable.
	node.writeProjectFile("hidden.py", "import ctypes; ctypes.CDLL(None).prctl(4, 0, 0, 0, 0)"+describingServer)
	gateway.expect("", "cd project; llmos serve --no-wait --name hidden --code upload -- timeout 120 python3 hidden.py 0.0.0.0")
	defer gateway.stop("hidden")
	gateway.await("cannot block clients without an API key: cannot inspect process", "llmos why -v hidden-1_0")

	gateway.expect("", "cd project; llmos serve --no-wait --name fixed --code upload -- timeout 120 python3 server.py 198.51.100.2")
	defer gateway.stop("fixed")
	gateway.await("the socket does not accept connections to 127.0.0.1; make the program listen on $LLMOS_HOST", "llmos why -v fixed-1_0")
}

// TestEachRankReachesGatewayFromItsOwnHost checks that the job's service key leaves no host without TLS.
func TestEachRankReachesGatewayFromItsOwnHost(t *testing.T) {
	first, second := newHostPair(t)
	first.startAgent("first", "192.0.2.1")
	second.startAgent("second", "198.51.100.2")
	first.writeProjectFile("call.sh", `set -e
curl -fsS --noproxy "*" -H "Authorization: Bearer $LLMOS_SERVICE_KEY" $LLMOS_SERVICE_URL_WEB/
case $LLMOS_SERVICE_URL_WEB in "http://$LLMOS_HOST:"*) echo " through the host of rank $RANK";; esac
exec sleep 120`)
	first.writeProjectFile("rl.yaml", `{name: rl, roles: [
    {name: trainer, code: upload, command: "sh call.sh", resources: {gpus: 1}},
    {name: actor, code: upload, command: "sh call.sh", resources: {gpus: 1}}],
  services: [{name: web, code: upload, command: "exec timeout 120 python3 server.py $LLMOS_HOST", service: {health: /}}]}`)
	first.expect("", "cd project; llmos run rl.yaml")
	defer first.stop("rl")
	first.await("through the host of rank 0", "llmos logs rl")
	first.await("through the host of rank 1", "llmos logs rl")
}

// TestOnlyRanksOfReplicaReachEachOther calls each rank of a replica from the other ranks and from another job's tasks.
func TestOnlyRanksOfReplicaReachEachOther(t *testing.T) {
	first, second := newHostPair(t)
	first.startAgent("first", "192.0.2.1", "--devices", "2xH100-80GB")
	killAgent := second.startAgent("second", "198.51.100.2")
	defer first.stop("web")
	first.serveAndDescribe(`{name: web, code: upload, count: 3, resources: {gpus: 1},
  command: "exec timeout 120 python3 server.py 0.0.0.0", service: {health: /}}`)
	var addrs []string
	for rank := range 3 {
		addr := first.expect(":", fmt.Sprintf(`llmos exec -n web-1_0.%d -- sh -c 'echo $LLMOS_HOST:$LLMOS_PORT_HTTP'`, rank))
		addrs = append(addrs, strings.TrimSpace(addr))
	}
	killAgent()
	second.startAgent("second", "198.51.100.2")

	var calls string
	for _, addr := range addrs {
		for rank := range addrs {
			first.await("replica ", fmt.Sprintf("llmos exec -n web-1_0.%d -- sh -c %q", rank, callDirectly(addr)))
		}
		calls += "(" + callDirectly(addr) + ") & "
	}
	for _, node := range []string{"first", "second"} {
		run := fmt.Sprintf("cd project; llmos run --follow --where node=%s -- sh -c %q", node, calls+"wait")
		first.expect("no answer\nno answer\nno answer", run)
	}
}

// TestReplicaInContainerRejectsOtherTasks checks that the port filter moves from the host to the container.
func TestReplicaInContainerRejectsOtherTasks(t *testing.T) {
	skipIfShort(t)
	if why := rig.EngineSkipReason("docker"); why != "" {
		t.Skip(why)
	}
	if !cgroup.DetectHierarchies().CanIsolateQueues(cgroup.RootName) {
		t.Skip("this host cannot filter the connections to tasks")
	}
	engine, err := rig.StartEngine(context.Background(), "docker")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := engine.Remove(); err != nil {
			t.Error(err)
		}
	})
	t.Setenv("LLMOS_ENGINE", engine.Socket)
	c := startCluster(t, 1, 1, "none")
	expect := func(want string, args ...string) string {
		t.Helper()
		s := runCLI(t, c, args...)
		if s.code != 0 || !strings.Contains(s.stdout, want) {
			t.Fatalf("llmos %v returned %v, want exit code 0 and the text %q", args, s, want)
		}
		return s.stdout
	}
	const serve = "echo replica > /tmp/index.html; exec busybox httpd -f -h /tmp -p $LLMOS_PORT_HTTP"
	expect("", "serve", "--name", "web", "--health", "/", "--image", rig.EngineImage, "--", "sh", "-c", serve)
	addr := "127.0.0.1:" + strings.TrimSpace(expect("", "exec", "-n", "web-1_0", "--", "sh", "-c", "echo $LLMOS_PORT_HTTP"))
	expect("replica", "exec", "-n", "web-1_0", "--", "busybox", "wget", "-Y", "off", "-qO-", "http://"+addr)
	expect("no answer", "run", "--follow", "--", "sh", "-c", callDirectly(addr))
}

// TestOnlyOwnerUsesStableReplicaAddress calls LLMOS_SERVICE_ADDRS_NAME from the job and from another host.
func TestOnlyOwnerUsesStableReplicaAddress(t *testing.T) {
	outsider, node := newHostPair(t)
	node.startAgent("node", "198.51.100.2")
	node.writeProjectFile("rl.yaml", `{name: rl, code: upload, command: "exec sleep 120",
  services: [{name: web, command: "exec timeout 120 python3 server.py $LLMOS_HOST", service: {replicas: 1, health: /}}]}`)
	outsider.expect("", "cd project; llmos run rl.yaml")
	defer outsider.stop("rl")
	outsider.await("replica ", `llmos exec -n rl -- sh -c 'curl -sS --noproxy "*" http://$LLMOS_SERVICE_ADDRS_WEB/'`)
	addr := strings.TrimSpace(outsider.expect("198.51.100.2:", "llmos exec -n rl -- printenv LLMOS_SERVICE_ADDRS_WEB"))
	outsider.expect("no answer", callDirectly(addr))
}
