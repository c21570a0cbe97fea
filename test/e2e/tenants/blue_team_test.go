package tenants

import (
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"

	pb "llmos/proto/llmos/v1"
)

// blueTeam describes the objects of team blue, the victim. Team red, the attacker, may know every
// value here.
type blueTeam struct {
	identifiers []string          // names and IDs of blue's objects
	dirs        map[string]string // host directories with marked files, by purpose
	digests     [][]byte          // digests of blue's stored content that contains the marker
	keyForAll   string            // API key of an application that uses blue's model
}

// blueScript writes the marker into every directory of a task, and prints the real paths.
const blueScript = `set -e
mkdir "$LLMOS_CHECKPOINT_DIR/.new"; echo "$VALUE" > "$LLMOS_CHECKPOINT_DIR/.new/file"; mv "$LLMOS_CHECKPOINT_DIR/.new" "$LLMOS_CHECKPOINT_DIR/step-1"
for dir in "$HOME" "$TMPDIR" "$XDG_CACHE_HOME" "$LLMOS_JOB_DIR"; do echo "$VALUE" > "$dir/file"; done
echo "dir home $HOME"; echo "dir tmp $TMPDIR"; echo "dir cache $XDG_CACHE_HOME"; echo "dir job $LLMOS_JOB_DIR"
echo "dir secrets $LLMOS_SECRETS"
echo "dir checkpoint $LLMOS_CHECKPOINT_DIR/step-1"
echo "@llmos step=1 $VALUE=1"; echo "$VALUE ready"; exec sleep 3600`

// modelScript is a model server that logs and echoes each prompt.
const modelScript = `import http.server, os
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("content-length") or 0)) or b"{}"
        print(body.decode(), flush=True)
        self.send_response(200); self.send_header("content-length", len(body)); self.end_headers(); self.wfile.write(body)
    do_POST = do_GET
http.server.ThreadingHTTPServer(("127.0.0.1", int(os.environ["LLMOS_PORT_HTTP"])), Handler).serve_forever()`

// deployModelService deploys or updates a model server, and waits until it is ready.
func (c *tenantCluster) deployModelService(u *loggedInUser, name, queue, model string) {
	file := filepath.Join(c.T.TempDir(), "service.yaml")
	c.Must(os.WriteFile(file, fmt.Appendf(nil, "name: %s\nqueue: %s\nservice: {replicas: 1, models: [%s], health: /health}\nresources: {cpu: 0.01}\ncommand: [/usr/bin/python3, -c, %q]\n",
		name, queue, model, modelScript), 0o644))
	c.mustRunCLI(u, "serve", file)
}

func (c *tenantCluster) createBlueObjects() *blueTeam {
	bea := c.users["bea"]
	c.deployModelService(c.users["rita"], "older", "red", "other")
	c.deployModelService(bea, "chat", "blue", "assistant")
	_, err := pb.NewSecretServiceClient(bea.conn).SetSecret(c.Ctx, &pb.SetSecretRequest{Queue: "blue", Name: "token", Value: []byte(blueMarker)})
	c.Must(err)
	corpus := filepath.Join(c.T.TempDir(), "corpus")
	c.Must(os.Mkdir(corpus, 0o755))
	c.Must(os.WriteFile(filepath.Join(corpus, "file"), []byte(blueMarker), 0o644))
	c.mustRunCLI(bea, "data", "push", corpus, "corpus")
	c.mustRunCLI(bea, "data", "push", corpus, blueMarker+"-data")

	export := c.shellJobSpec("export", "blue", "echo "+blueMarker+" | tee weights")
	export.Roles[0].Outputs = []*pb.OutputSpec{{Path: "weights", Artifact: "weights"}}
	c.waitForJobAs(bea, c.submitJob(bea, export), isFinished)
	// Red never learns the name of this job, which makes red's GPU job wait.
	hog := c.shellJobSpec(blueMarker+"-job", "blue", "echo ready; exec sleep 3600")
	hog.Roles[0].Resources.Gpus = 1
	c.waitForLogAs(bea, c.submitJob(bea, hog), "ready")
	work := c.shellJobSpec("work", "blue", blueScript)
	work.Checkpoint = &pb.CheckpointSpec{MemoryEveryMs: 30_000}
	role := work.Roles[0]
	role.Env, role.Secrets = map[string]string{"VALUE": blueMarker}, []*pb.SecretUse{{Name: "file", Secret: "token"}}
	role.Inputs = []*pb.InputSpec{{Artifact: &pb.ArtifactRef{Name: "corpus"}, Path: "corpus"}}
	id := c.submitJob(bea, work)
	log := c.waitForLogAs(bea, id, blueMarker+" ready")
	c.waitForJobAs(bea, id, func(v *pb.JobView) bool { return v.Job.SavedStep == 1 })

	key, err := bea.api.CreateAccessKey(c.Ctx, &pb.CreateAccessKeyRequest{Name: blueMarker + "-key", Queue: "blue"})
	c.Must(err)
	keyForAll, err := c.admin.CreateAccessKey(c.Ctx, &pb.CreateAccessKeyRequest{Queue: "/"})
	c.Must(err)
	logins, err := pb.NewAccessServiceClient(bea.conn).ListCredentials(c.Ctx, &pb.ListCredentialsRequest{})
	c.Must(err)
	blue := &blueTeam{dirs: map[string]string{}, keyForAll: keyForAll.Key,
		identifiers: []string{"blue", "bea", "work", id, id + ".e1.r0", "export", "chat", "chat-1_0", "corpus", "weights", "token", "blue/token", key.Record.Id, logins.Current}}
	inputs, _ := filepath.Glob(c.Agents[0].DataDir + "/environments/input-*/root/corpus")
	if len(inputs) == 0 {
		c.T.Fatal("the node has no copy of blue's input")
	}
	for line := range strings.Lines("dir input " + inputs[0] + "\n" + log) {
		if words := strings.Fields(line); len(words) == 3 && words[0] == "dir" && words[2] != "/tmp" { // a container's /tmp has no host path
			blue.dirs[words[1]], err = filepath.EvalSymlinks(words[2])
			c.Must(err)
			if text, err := os.ReadFile(filepath.Join(words[2], "file")); !strings.Contains(string(text), blueMarker) {
				c.T.Fatalf("the file in blue's %s directory lacks the marker (error %v), want blue's job to have written it", words[1], err)
			}
		}
	}
	artifacts, err := bea.api.ListArtifacts(c.Ctx, &pb.ListArtifactsRequest{})
	c.Must(err)
	for _, a := range artifacts.Artifacts {
		blue.digests = append(blue.digests, a.Versions[0].ManifestSha256)
	}
	if len(blue.dirs) < 6 || len(blue.digests) != 3 {
		c.T.Fatalf("blue has the directories %v and %d artifacts, want at least 6 directories and 3 artifacts", blue.dirs, len(blue.digests))
	}
	c.addBlueVolume(blue)
	return blue
}

// describeBlueObjects returns the state of blue's objects and files, with one line for each.
func (c *tenantCluster) describeBlueObjects(blue *blueTeam) string {
	bea := c.users["bea"]
	var lines []string
	add := func(values ...any) { lines = append(lines, fmt.Sprint(values...)) }
	jobs, err := bea.api.ListJobs(c.Ctx, &pb.ListJobsRequest{All: true, Queue: "blue"})
	c.Must(err)
	for _, v := range jobs.Jobs {
		j := v.Job
		add(j.Id, j.State, j.Epoch, j.User, j.Held, j.SavedStep, j.Serving.GetRevision(), j.Serving.GetConflicts(), j.Spec)
	}
	artifacts, err := bea.api.ListArtifacts(c.Ctx, &pb.ListArtifactsRequest{AsQueue: "blue", Internal: true})
	c.Must(err)
	add(artifacts.Artifacts)
	volumes, err := bea.api.ListVolumes(c.Ctx, &pb.ListVolumesRequest{Queue: "blue"})
	c.Must(err)
	for _, v := range volumes.Volumes {
		add(v.Volume.Definition, v.Volume.Lease, v.Volume.Version)
	}
	secrets, err := pb.NewSecretServiceClient(bea.conn).ListSecrets(c.Ctx, &pb.ListSecretsRequest{Queue: "blue"})
	c.Must(err)
	add(secrets.Secrets)
	keys, err := bea.api.ListAccessKeys(c.Ctx, &pb.ListAccessKeysRequest{})
	c.Must(err)
	add(keys)
	logins, err := pb.NewAccessServiceClient(bea.conn).ListCredentials(c.Ctx, &pb.ListCredentialsRequest{Person: "bea"})
	c.Must(err)
	add(logins)
	queues, err := c.admin.ListQueues(c.Ctx, &pb.ListQueuesRequest{})
	c.Must(err)
	for _, q := range queues.Queues {
		if strings.HasPrefix(q.Queue.Name, "blue") {
			add(q.Queue)
		}
	}
	for _, dir := range blue.dirs {
		c.Must(filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
			if err != nil {
				return err
			}
			info, err := entry.Info()
			if err != nil {
				return err
			}
			text, _ := os.ReadFile(path) // The text is empty for a directory or a socket.
			add(path, " ", info.Mode(), " ", string(text))
			return nil
		}))
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}

func firstDifference(before, after string) string {
	was, now := append(strings.Split(before, "\n"), ""), append(strings.Split(after, "\n"), "")
	i := 0
	for i < len(was)-1 && i < len(now)-1 && was[i] == now[i] {
		i++
	}
	return "before: " + was[i] + "\nafter:  " + now[i]
}

// sendHTTPRequest makes an HTTP request with a bearer token, and returns the response's status and
// body.
func (c *tenantCluster) sendHTTPRequest(method, url, token, body string) (statusCode int, responseBody string) {
	req, err := http.NewRequestWithContext(c.Ctx, method, url, strings.NewReader(body))
	c.Must(err)
	req.Close = true
	req.Header.Set("Authorization", "Bearer "+token)
	resp, err := http.DefaultClient.Do(req)
	c.Must(err)
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	c.Must(err)
	return resp.StatusCode, string(text)
}

// checkModelNameIsolation gives red's older service the name of blue's model, and then sends a
// marked prompt.
func (c *tenantCluster) checkModelNameIsolation(blue *blueTeam) {
	c.deployModelService(c.users["rita"], "older", "red", "assistant")
	own, err := c.users["olga"].api.CreateAccessKey(c.Ctx, &pb.CreateAccessKeyRequest{Queue: "red"})
	c.Must(err)
	url := "http://" + c.gateway + "/v1/chat/completions"
	for _, request := range [][2]string{{own.Key, "red prompt"}, {blue.keyForAll, blueMarker + " prompt"}} { // The first request proves that the gateway has received red's update.
		if status, text := c.sendHTTPRequest("POST", url, request[0], `{"model": "assistant", "prompt": "`+request[1]+`"}`); status != http.StatusOK {
			c.T.Fatalf("POST /v1/chat/completions returned %d %s, want 200", status, text)
		}
	}
	c.waitForLogAs(c.users["bea"], "chat-1_0", blueMarker+" prompt")
	c.checkNoMarker("red's service", c.waitForLogAs(c.users["rita"], "older-1_0", "red prompt"))
	if status, _ := c.sendHTTPRequest("GET", "http://"+c.gateway+"/services/chat/", own.Key, ""); status != http.StatusNotFound {
		c.T.Errorf("GET /services/chat/ of blue with red's key returned %d, want 404", status)
	}
}

func (c *tenantCluster) checkMetricsRequireToken() {
	url := "http://" + c.metrics + "/metrics"
	if status, text := c.sendHTTPRequest("GET", url, metricsToken, ""); !strings.Contains(text, blueMarker) {
		c.T.Errorf("GET /metrics with the right token returned status %d without the marker, want blue's job listed", status)
	}
	_, text := c.sendHTTPRequest("GET", url, c.users["olga"].token, "")
	c.checkNoMarker("the metrics endpoint", text)
}
