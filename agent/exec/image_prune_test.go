package exec

import (
	"context"
	"net/http"
	"strings"
	"testing"

	"llmos/agent/exec/container"
	"llmos/agent/exec/docker"
	"llmos/test/harness/rig"
)

// TestUnusedImagesArePrunedInLRUOrder checks that pruning removes only unused images that llmos
// pulled, least recently used first. Images that a user pulled or tagged, and images that a
// container uses, must stay.
func TestUnusedImagesArePrunedInLRUOrder(t *testing.T) {
	registry := startRegistry(t)
	forEachRuntime(t, func(t *testing.T, e *testRuntime) { checkUnusedImagesArePruned(t, e, registry) })
}

func checkUnusedImagesArePruned(t *testing.T, e *testRuntime, registry *rig.Registry) {
	ctx, cancel := context.WithTimeout(context.Background(), 4*testTimeout)
	defer cancel()
	d := newContainerDriver(t, e)
	d.cfg.ImageStoreDir = t.TempDir()
	name := func(what string) string { return registry.Addr + "/room/" + what + ":1" }
	all := []string{"first", "second", "tagged", "used", "pulled"}
	for _, what := range all {
		if err := e.Publish(ctx, name(what), "ENV WHAT="+what); err != nil {
			t.Fatal(err)
		}
	}
	if err := e.Pull(ctx, name("pulled")); err != nil {
		t.Fatal(err)
	}
	run := func(what, script string) *Handle {
		return startContainerTask(t, d, e, newTaskDir(t, d), script, func(s *Spec) { s.Image, s.TaskID = name(what), "t-"+what+".e1.r0" })
	}
	// If the host's real disk is nearly full, each pull prunes unused images. Keep every image in
	// use until all of them have been pulled.
	held := map[string]*Handle{}
	for _, what := range []string{"second", "first", "tagged", "pulled", "used"} {
		held[what] = run(what, "sleep 600")
		waitForTaskStart(t, held[what])
	}
	for _, what := range []string{"second", "first", "tagged", "pulled"} {
		held[what].Kill()
		waitForTaskExit(t, held[what])
	}
	if end := waitForTaskExit(t, run("second", "true")); end.State != Succeeded { // "first" is now the least recently used image.
		t.Fatalf("the task from image \"second\" ended with %+v, want success", end)
	}
	if _, err := e.Do(ctx, http.MethodPost, "/images/"+name("tagged")+"/tag?repo=mine&tag=1"); err != nil {
		t.Fatal(err)
	}
	remainingImages := func() (present []string) {
		for _, what := range all {
			if _, err := e.client.InspectImage(ctx, name(what)); err == nil {
				present = append(present, what)
			} else if !docker.IsNotFound(err) {
				t.Fatal(err)
			}
		}
		return present
	}
	buf, free := container.ImageStore{Dir: d.cfg.ImageStoreDir}.NewPruner(ctx, e.client), int64(500)
	buf.DiskSpace = func() (int64, int64, error) { return free + int64(len(all)-len(remainingImages())), 1000, nil } // Each image counts as one byte.
	checkRemainingImages := func(when, want string) {
		t.Helper()
		if got := strings.Join(remainingImages(), " "); got != want {
			t.Errorf("%s: the runtime has the images %s, want %s", when, got, want)
		}
	}
	if err := buf.PruneIfLow(ctx); err != nil {
		t.Error(err)
	}
	checkRemainingImages("with enough room", "first second tagged used pulled")
	buf.PruneUntilFree(ctx, free+1)
	checkRemainingImages("without room for one", "second tagged used pulled")
	free = 0
	if err := buf.PruneIfLow(ctx); err != nil {
		t.Error(err)
	}
	checkRemainingImages("on a full disk", "tagged used pulled")
	held["used"].Kill()
	waitForTaskExit(t, held["used"])
	buf.PruneUntilFree(ctx, container.PruneAll)
	checkRemainingImages("after the last task", "tagged pulled")
}
