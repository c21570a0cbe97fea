package e2e

import (
	"os/exec"
	"slices"
	"testing"

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/manual"
)

// sdkVolumesProgram uses a volume while a service has it mounted.
const sdkVolumesProgram = `
import sys
import llmos

def print_exit_code(function, *args, **kwargs):
    try:
        function(*args, **kwargs)
    except llmos.LlmosError as error:
        print(function.__name__, error.code)

assert llmos.volumes() == []
created = llmos.create_volume("site", size="2Mi", personal=True)
assert llmos.volumes() == llmos.volumes(queue="default") == [created], created
print(created.name, created.queue, created.personal, created.status, created.limit_bytes, created.versions)
print_exit_code(llmos.create_volume, "site", personal=True)

assert llmos.run(["sh", "-c", "echo old > $LLMOS_VOLUME_SITE/page"], volumes=["site"]).wait().ok
script = f"cd $LLMOS_VOLUME_SITE; echo new > page; exec {sys.executable} -m http.server --bind $LLMOS_HOST $LLMOS_PORT_HTTP"
service = llmos.serve(["sh", "-c", script], name="site", volumes="site")
[volume] = llmos.volumes()
assert volume.used_bytes > 0 and volume.versions == (volume.version,) and service.id in volume.reason, volume
print(volume.status)
print_exit_code(llmos.delete_volume, "site")
print_exit_code(llmos.pull_volume, "site")
print((llmos.pull_volume(volume.id, "earlier", version=volume.version) / "page").read_text(), end="")
saved = llmos.save_volume("site", every="1h")
print((llmos.pull_volume("site", "saved", version=saved) / "page").read_text(), end="")

service.stop()
print_exit_code(llmos.pull_volume, "site", "earlier")
print((llmos.pull_volume("site") / "page").read_text(), end="")
llmos.Job(service.id).wait()
llmos.delete_volume("site")
print_exit_code(llmos.delete_volume, "site")
`

func TestSDKCreatesMountsPullsAndDeletesVolumes(t *testing.T) {
	python, err := exec.LookPath("python3")
	if testing.Short() || err != nil {
		t.Skip("slow test that needs Python; run make test-all")
	}
	gateway := fixture.FreeAddr(t)
	c := startClusterWith(t, rig.Config{Servers: 1, Agents: 1,
		ServerArgs: func(int) []string { return []string{"--gateway", gateway} }}, testTimeout)
	page, err := manual.Read("docs/reference/python-sdk.md")
	c.Must(err)
	example := slices.IndexFunc(page.Blocks, func(b manual.Block) bool { return b.Attributes["test"] == "volumes" })
	if example < 0 {
		t.Fatalf("%s has no block with test=volumes", page.Path)
	}
	out, err := runPythonClient(c.Ctx, t, c, python, page.Blocks[example].Text)
	if want := "first\nsecond\n"; err != nil || out != want {
		t.Fatalf("the manual's example returned %v and printed:\n%s\nwant:\n%s", err, out, want)
	}

	const want = `site default True idle 2097152 ()
create_volume 6
in_use
delete_volume 6
pull_volume 6
old
new
pull_volume 6
new
delete_volume 3
`
	out, err = runPythonClient(c.Ctx, t, c, python, sdkVolumesProgram)
	if err != nil || out != want {
		t.Errorf("the program returned %v and printed:\n%s\nwant:\n%s", err, out, want)
	}
}
