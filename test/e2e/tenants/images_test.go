package tenants

import (
	"cmp"
	"os"
	"path/filepath"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"llmos/proto/importsource"
	"llmos/proto/registryauth"
	"llmos/test/harness/imagetest"
	"llmos/test/harness/rig"
)

func TestPrivateImageNeedsLoginOfQueueAndStaysPinned(t *testing.T) {
	skipUnlessSlowAndRoot(t)
	t.Run("sandbox", func(t *testing.T) { testPrivateImage(t, filepath.Join(t.TempDir(), "none.sock")) })
	for _, kind := range rig.EngineKinds {
		t.Run(kind, func(t *testing.T) {
			if why := rig.EngineSkipReason(kind); why != "" {
				t.Skip(why)
			}
			engine, err := rig.StartEngine(t.Context(), kind)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() {
				if err := engine.Remove(); err != nil {
					t.Error(err)
				}
			})
			testPrivateImage(t, engine.Socket, "--no-image-sandbox")
		})
	}
}

func testPrivateImage(t *testing.T, runtimeSocket string, agentArgs ...string) {
	base, err := rig.BaseLayer()
	if err != nil {
		t.Skip(err)
	}
	registry := imagetest.StartRegistry(t, "red:sesame")
	addr := registry.Addr
	publish := func(release string) string {
		return registry.Publish("red/train:1", v1.ConfigFile{Config: v1.Config{Env: []string{"RELEASE=" + release}}}, base)
	}
	image := publish("one")
	t.Setenv(importsource.MirrorsEnv, registry.URL)
	t.Setenv("LLMOS_ENGINE", runtimeSocket)
	t.Setenv("DOCKER_CONFIG", t.TempDir())
	c := startCluster(t, clusterOptions{image: image, agentArgs: agentArgs})
	nodeLogin := registryauth.File{Auths: map[string]registryauth.Entry{addr: {Auth: []byte("red:sesame")}}}
	c.Must(os.WriteFile(filepath.Join(os.Getenv("DOCKER_CONFIG"), "config.json"), nodeLogin.Encode(), 0o600))
	rita, bea := c.users["rita"], c.users["bea"]
	run := func(u *loggedInUser, code int, want string) {
		t.Helper()
		c.checkCLIOutput(u, code, want, "run", "--follow", "--name", u.name, "--retries", "0", "--image", image, "--",
			"sh", "-c", `echo "runs $RELEASE, with the secrets [$LLMOS_SECRETS]"`)
	}
	login := func(host string) {
		cmd := c.Command(c.Ctx, "secret", "login", host, "--queue", "red", "--username", "red")
		cmd.Stdin = strings.NewReader("sesame\n")
		c.Must(cmd.Run())
	}

	run(rita, 125, "run: llmos secret login "+addr+" --queue red --username USER)")
	login(addr)
	login("other.example")
	run(rita, 0, "runs one, with the secrets []")
	c.checkCLIOutput(rita, 0, "image "+image+" is pinned to "+addr+"/red/train@sha256:", "why", "rita-2")
	const needsLogin = "--queue blue --username USER"
	run(bea, 125, needsLogin)
	pinned := c.waitForJobAs(rita, "rita-2", isFinished).Job.Images[0].Image
	for _, name := range []string{pinned.Reference, strings.Replace(pinned.Reference, "/red/", "/blue/", 1), cmp.Or(pinned.Id, image)} {
		c.checkCLIOutput(bea, 125, needsLogin, "run", "--follow", "--retries", "0", "--image", name, "--", "true")
	}

	publish("two")
	c.checkCLIOutput(rita, 0, "runs one", "run", "--follow", "--again", "rita-2")
	run(rita, 0, "runs two")
	c.restartAgent("--registry-queue", "blue")
	run(bea, 0, "runs two")
}
