package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"llmos/test/harness/rig"
	"llmos/test/harness/rig/wires"
	"llmos/test/harness/wait"
)

// gatewayHost is a private network namespace with the address 192.0.2.1. A gateway treats a
// connection to that address like a connection from another host.
type gatewayHost struct{ dualNICHost }

func newGatewayHost(t *testing.T) gatewayHost {
	skipIfShort(t)
	if err := wires.CheckSupport(); err != nil {
		t.Skip("cannot create a network namespace: ", err)
	}
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	name := fmt.Sprintf("llmos-%d-%s", os.Getpid(), t.Name())
	const setup = `ip netns add $0 && ip -n $0 link set lo up && ip -n $0 link add eth0 up type bridge &&
		ip -n $0 addr add 192.0.2.1/32 dev eth0`
	t.Cleanup(func() { _ = exec.Command("ip", "netns", "del", name).Run() })
	if out, err := exec.Command("sh", "-c", setup, name).CombinedOutput(); err != nil {
		t.Fatalf("cannot create the network namespace: %v: %s", err, out)
	}
	return gatewayHost{dualNICHost{t: t, name: name, bin: bin, dir: t.TempDir(), needsCgroups: true}}
}

// shell runs a script on the host and returns the combined output.
func (h gatewayHost) shell(script string) (string, error) {
	cmd := exec.CommandContext(h.t.Context(), "nsenter", "--net=/run/netns/"+h.name, "bash", "-ec", script)
	cmd.Dir = h.dir
	cmd.Env = append(h.command().Env, "PATH="+h.bin+":"+os.Getenv("PATH"), "no_proxy=*", "NO_PROXY=*")
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// expect runs a script once, and returns the output, which must contain want.
func (h gatewayHost) expect(want, script string) string {
	h.t.Helper()
	out, err := h.shell(script)
	if err != nil || !strings.Contains(out, want) {
		h.t.Fatalf("%s printed %q with error %v, want %q", script, out, err, want)
	}
	return out
}

// await repeats a script until the output contains want.
func (h gatewayHost) await(want, script string) {
	h.t.Helper()
	wait.NoError(h.t, func() error {
		if out, err := h.shell(script); err != nil || !strings.Contains(out, want) {
			return fmt.Errorf("%s printed %q with error %v, want %q", script, out, err, want)
		}
		return nil
	})
}

func (h gatewayHost) startServer(flags ...string) {
	h.start(append([]string{"server", "--bootstrap", "--listen", "192.0.2.1:7300", "--timing", "fast",
		"--data-dir", filepath.Join(h.dir, "server")}, flags...)...)
	h.await("https://192.0.2.1:7380", "llmos status")
}

// runExamples runs the curl line and the Python line in the output of a command.
func (h gatewayHost) runExamples(want, output string) {
	h.t.Helper()
	lines := regexp.MustCompile(`(?m)^  (?:try it|Python) +(.*)$`).FindAllStringSubmatch(output, -1)
	if len(lines) != 2 {
		h.t.Fatalf("the output has %d examples, want 2:\n%s", len(lines), output)
	}
	for _, line := range lines {
		h.expect(want, "export LLMOS_API_KEY=$(cat key); "+line[1])
	}
}

const listModels = `curl -sS -H "Authorization: Bearer $(cat key)" `

// TestServiceClientsUseTLSByDefault calls services in each way that llmos offers.
func TestServiceClientsUseTLSByDefault(t *testing.T) {
	h := newGatewayHost(t)
	h.startServer()
	token := strings.TrimSpace(h.expect("", "llmos token create --role agent --quiet"))
	h.start("agent", "--join", "192.0.2.1:7300", "--token", token, "--listen", "192.0.2.1:7301", "--devices", "none", "--cpu", "8",
		"--user", "root", "--data-dir", filepath.Join(h.dir, "agent"))
	h.await("ready", "llmos nodes")
	const replica = `{name: web, command: "exec timeout 120 python3 -m http.server $LLMOS_PORT_HTTP", service: {replicas: 1, health: /}}`
	h.expect("", "llmos key create --quiet --queue default > key; mkdir project")
	served := h.expect("https://192.0.2.1:7380/services/web/", "cd project; echo '"+replica+"' > web.yaml; llmos serve web.yaml")
	h.runExamples("Directory listing", served)
	h.expect(`"ca_certificate":"-----BEGIN CERTIFICATE`, "cd project; llmos serve -o json web.yaml")
	h.runExamples(`"object":"list"`, h.expect("", "llmos key create --queue default"))

	h.expect("Directory listing", listModels+"http://127.0.0.1:7380/services/web/")
	h.expect("ok", "curl -fsS http://192.0.2.1:7380/health")
	h.expect("this gateway accepts only HTTPS from other hosts, because plain HTTP exposes API keys; use https://192.0.2.1:7380 and "+
		"trust the CA certificate that `llmos key ca` prints; "+
		"behind a proxy that terminates TLS, start the gateway with --gateway-plain-http",
		listModels+"http://192.0.2.1:7380/services/web/")

	// The model does not exist, which llmos batch learns only from an answer of the gateway.
	h.expect("", `echo '{"custom_id":"1","method":"POST","url":"/v1/completions","body":{"model":"absent"}}' > requests.jsonl`)
	h.expect("no service serves the model absent", "llmos batch requests.jsonl || true")
	h.expect("no service serves the model absent", "llmos batch requests.jsonl --gateway https://192.0.2.1:7380 || true")

	const call = `curl -fsS --noproxy \"*\" -H \"Authorization: Bearer $LLMOS_SERVICE_KEY\" $LLMOS_SERVICE_URL_WEB/`
	const job = `{name: rl, command: "` + call + `", services: [` + replica + `]}`
	h.expect("Directory listing", "cd project; echo '"+job+"' > rl.yaml; llmos run --follow rl.yaml")
	h.expect("", "llmos stop web")
}

// TestGatewayCertificatesFollowCARotation checks a server's gateway and a standalone gateway.
func TestGatewayCertificatesFollowCARotation(t *testing.T) {
	h := newGatewayHost(t)
	h.startServer("--gateway-names", "models.example.org")
	h.start("gateway", "--listen", ":7381")
	h.start("gateway", "--listen", ":7382", "--gateway-plain-http")
	h.expect("", "llmos key create --quiet --queue default > key; llmos key ca > old.crt; echo '{}' > input.jsonl")
	h.expect(`"list"`, listModels+"--cacert old.crt --resolve models.example.org:7380:192.0.2.1 https://models.example.org:7380/v1/models")
	h.await(`"list"`, listModels+"--cacert old.crt https://192.0.2.1:7381/v1/models")
	h.expect("https_required", listModels+"http://192.0.2.1:7381/v1/models")
	h.await(`"list"`, listModels+"http://192.0.2.1:7382/v1/models")
	// A standalone gateway passes uploads on to a server's gateway.
	h.await(`"object":"file"`, listModels+"--cacert old.crt -F purpose=batch -F file=@input.jsonl https://192.0.2.1:7381/v1/files")

	h.await("http://192.0.2.1:7382", "llmos status")
	report := h.expect("http://192.0.2.1:7382", "llmos security check -o json || true")
	if strings.Contains(report, ":7381") || strings.Contains(report, `"gateway-without-tls"`) {
		t.Errorf("llmos security check reports a gateway that requires TLS:\n%s", report)
	}

	h.expect("", "llmos keys rotate ca --keep 1s")
	h.await("retired", "llmos key ca > new.crt; ! grep -qF \"$(sed -n 2p old.crt)\" new.crt && echo retired")
	h.await(`"list"`, listModels+"--cacert new.crt https://192.0.2.1:7380/v1/models")
}

// TestGatewayWithOwnCertificate checks that clients get the certificate of --gateway-cert, while
// gateways still verify each other.
func TestGatewayWithOwnCertificate(t *testing.T) {
	h := newGatewayHost(t)
	h.expect("", "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout own.key -out own.crt "+
		"-subj /CN=models -addext subjectAltName=DNS:models.example.org; echo '{}' > input.jsonl")
	h.startServer("--gateway-cert", filepath.Join(h.dir, "own.crt"), "--gateway-key", filepath.Join(h.dir, "own.key"))
	h.start("gateway", "--listen", "127.0.0.1:7381")
	h.expect(`curl -H "Authorization: Bearer $LLMOS_API_KEY" https://models.example.org:7380/v1/models`,
		"llmos key create --queue default > key")
	h.expect(`"list"`, listModels+"--cacert own.crt --resolve models.example.org:7380:192.0.2.1 https://models.example.org:7380/v1/models")
	h.await(`"object":"file"`, listModels+"-F purpose=batch -F file=@input.jsonl http://127.0.0.1:7381/v1/files")
}

// TestDevGatewayRequiresKeysFromOtherAccounts sends requests as the owner and as another Unix user.
func TestDevGatewayRequiresKeysFromOtherAccounts(t *testing.T) {
	h := newGatewayHost(t)
	h.start("dev", "--data-dir", filepath.Join(h.dir, "dev"), "--devices", "none", "--console", "none", "--gateway", ":7380")
	const asOther = "setpriv --reuid 65534 --regid 65534 --clear-groups "
	h.await("", "llmos key create --quiet --queue default > key")
	for _, host := range []string{"127.0.0.1", "[::1]"} {
		url := "'http://" + host + ":7380/v1/models'"
		h.await(`"list"`, "curl -sS "+url)
		h.expect("an API key is required", asOther+"curl -q -sS "+url)
		h.expect(`"list"`, asOther+listModels+url)
	}
}
