package e2e

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"llmos/test/harness/rig"
)

// TestRanksUseSameImageAfterTagMoves moves an image tag after one node has pulled it. All ranks
// must run the image that the tag points to now, even if the registry has deleted the image that a
// node has cached. For an image that was never pushed, each node uses its local version.
func TestRanksUseSameImageAfterTagMoves(t *testing.T) {
	skipIfShort(t)
	if why := rig.RegistrySkipReason(); why != "" {
		t.Skip(why)
	}
	registry, err := rig.StartRegistry(context.Background())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = registry.Remove() })
	var engines []*rig.Engine
	for _, kind := range rig.EngineKinds {
		if why := rig.EngineSkipReason(kind); why != "" {
			t.Skip(why)
		}
		e, err := rig.StartEngine(context.Background(), kind)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			if err := e.Remove(); err != nil {
				t.Error(err)
			}
		})
		engines = append(engines, e)
	}
	c := startClusterWith(t, rig.Config{Servers: 1, Agents: len(engines), Devices: "1xH100-80GB",
		AgentArgs: func(i int) []string { return []string{"--engine", engines[i].Socket, "--no-image-sandbox"} }}, testTimeout)
	image := registry.Addr + "/team/train:1"
	publish := func(by *rig.Engine, release string) {
		if err := by.Publish(c.Ctx, image, "ENV RELEASE="+release); err != nil {
			t.Fatal(err)
		}
	}
	run := func(name, image string) (releases []string) {
		spec := c.newJobSpec(name, int32(len(engines)), 1)
		spec.Roles[0].Image, spec.Roles[0].Command = image, []string{"sh", "-c", `echo "runs $RELEASE."`}
		id := c.submit(spec)
		c.waitForSuccess(id)
		for rank := range engines {
			s := runCLI(t, c, "logs", "--rank", fmt.Sprint(rank), id)
			_, release, _ := strings.Cut(s.stdout, "runs ")
			releases = append(releases, strings.TrimSpace(release))
		}
		return releases
	}
	publish(engines[0], "one")
	if err := engines[0].Pull(c.Ctx, image); err != nil {
		t.Fatal(err)
	}
	publish(engines[1], "two")
	if got := fmt.Sprint(run("moved", image)); got != "[two. two.]" {
		t.Errorf("the ranks run the releases %s, want [two. two.]", got)
	}
	for i, e := range engines {
		if err := e.BuildImage(c.Ctx, registry.Addr+"/not/pushed:1", fmt.Sprintf("ENV RELEASE=node%d", i)); err != nil {
			t.Fatal(err)
		}
	}
	got := run("own", registry.Addr+"/not/pushed:1")
	if got[0] == got[1] || !strings.HasPrefix(got[0], "node") || !strings.HasPrefix(got[1], "node") {
		t.Errorf("with an image that was never pushed, the ranks run the releases %q, want each node's local release", got)
	}
}
