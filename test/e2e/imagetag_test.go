package e2e

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"llmos/test/rig"
)

// TestRanksUseSameImageAfterTagMoves moves an image tag after one node has pulled it. All ranks
// must run the image that the tag points to now, even if the registry has deleted the image that a
// node has cached. For an image that was never pushed, each node uses its local version.
func TestRanksUseSameImageAfterTagMoves(t *testing.T) {
	slow(t)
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
	d := sitWith(t, rig.Config{Servers: 1, Agents: len(engines), Devices: "1xH100-80GB",
		AgentArgs: func(i int) []string { return []string{"--engine", engines[i].Socket} }})
	image := registry.Addr + "/team/train:1"
	publish := func(by *rig.Engine, release string) {
		if err := by.Publish(d.ctx, image, "ENV RELEASE="+release); err != nil {
			t.Fatal(err)
		}
	}
	run := func(name, image string) (releases []string) {
		spec := d.job(name, int32(len(engines)), 1)
		spec.Roles[0].Image, spec.Roles[0].Command = image, []string{"sh", "-c", `echo "runs $RELEASE."`}
		id := d.submit(spec)
		d.seeDone(id)
		for rank := range engines {
			s := llmos(t, d.c, "logs", "--rank", fmt.Sprint(rank), id)
			_, release, _ := strings.Cut(s.out, "runs ")
			releases = append(releases, strings.TrimSpace(release))
		}
		return releases
	}
	publish(engines[0], "one")
	if err := engines[0].Pull(d.ctx, image); err != nil {
		t.Fatal(err)
	}
	publish(engines[1], "two")
	if got := fmt.Sprint(run("moved", image)); got != "[two. two.]" {
		t.Errorf("the ranks run %s", got)
	}
	for i, e := range engines {
		if err := e.BuildImage(d.ctx, registry.Addr+"/not/pushed:1", fmt.Sprintf("ENV RELEASE=node%d", i)); err != nil {
			t.Fatal(err)
		}
	}
	got := run("own", registry.Addr+"/not/pushed:1")
	if got[0] == got[1] || !strings.HasPrefix(got[0], "node") || !strings.HasPrefix(got[1], "node") {
		t.Errorf("without a registry the ranks run %q", got)
	}
}
