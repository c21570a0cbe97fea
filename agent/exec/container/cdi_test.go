package container

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
)

func TestFindCDIEditsMergesTheEditsOfTheTasksGPUs(t *testing.T) {
	const spec = `kind: nvidia.com/gpu
containerEdits:
  env: [DRIVER=VERSION]
  mounts: [{hostPath: /lib/cuda, containerPath: /opt/cuda, options: [ro]}]
  hooks: [{hookName: createContainer, path: /hook, args: [hook, link]}]
devices:
- {name: GPU-a, containerEdits: {deviceNodes: [{path: /dev/nvidia0}]}}
- {name: GPU-b, containerEdits: {deviceNodes: [{path: /dev/nvidia1}]}}
- {name: GPU-c, containerEdits: {deviceNodes: [{path: /dev/nvidia2}]}}
`
	var dirs []string
	for _, version := range []string{"old", "new"} {
		dir := t.TempDir()
		dirs = append(dirs, dir)
		if err := os.WriteFile(filepath.Join(dir, "nvidia.yaml"), []byte(strings.ReplaceAll(spec, "VERSION", version)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	twoGPUs := CDIEdits{
		Env:    []string{"DRIVER=new"},
		Nodes:  []CDINode{{Path: "/dev/nvidia0"}, {Path: "/dev/nvidia2"}},
		Mounts: []CDIMount{{HostPath: "/lib/cuda", ContainerPath: "/opt/cuda", Options: []string{"ro"}}},
		Hooks:  []CDIHook{{Name: "createContainer", Path: "/hook", Args: []string{"hook", "link"}}},
	}
	for _, c := range []struct {
		files, ids, missing string
		want                CDIEdits
	}{
		{files: "/dev/nvidia0 /dev/nvidia2", ids: "GPU-a GPU-c", want: twoGPUs},
		{files: "/dev/nvidia0 /dev/nvidia7", ids: "GPU-a GPU-x", missing: "GPU-x"},
		{files: "/dev/dri/renderD128", ids: "amd-0"},
		{},
	} {
		got, missing := FindCDIEdits(dirs, strings.Fields(c.files), strings.Fields(c.ids))
		if !reflect.DeepEqual(got, c.want) || missing != c.missing {
			t.Errorf("FindCDIEdits(%q) = %+v, %q; want %+v, %q", c.ids, got, missing, c.want, c.missing)
		}
	}
}

func shellHook(stage, script string, args ...string) CDIHook {
	return CDIHook{Name: stage, Path: "/bin/sh", Args: append([]string{"sh", "-c", script}, args...), Env: []string{"OWN=spec"}}
}

func TestCDIHooksRunByStageWithOnlyTheirOwnVariables(t *testing.T) {
	t.Setenv("INHERITED", "shim")
	bundle := t.TempDir()
	edits := CDIEdits{Hooks: []CDIHook{
		shellHook("createContainer", `read -r state; echo "$state" > state; echo "second $OWN$INHERITED" >> log`),
		shellHook("createContainer", "exit 1", "disable-device-node-modification"),
		shellHook("createRuntime", "echo first >> log"),
	}}
	if err := edits.RunHooks(t.Context(), bundle, "/image"); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{
		"log":         "first\nsecond spec\n",
		"state":       `"bundle":"` + bundle + `"`,
		"config.json": `"root":{"path":"/image"}`,
	} {
		if got, err := os.ReadFile(filepath.Join(bundle, name)); !strings.Contains(string(got), want) {
			t.Errorf("%s has %q (error %v), want %q", name, got, err, want)
		}
	}
}

func TestCDIHookErrors(t *testing.T) {
	for want, hook := range map[string]CDIHook{
		"the CDI hook sh -c failed: exit status 3: no driver": shellHook("createContainer", "echo no driver >&2; exit 3"),
		"the node's CDI specification cannot be applied (to update it, run: nvidia-ctk cdi generate): " +
			"llmos does not run startContainer hooks": shellHook("startContainer", "true"),
	} {
		err := CDIEdits{Hooks: []CDIHook{hook}}.RunHooks(t.Context(), t.TempDir(), "/image")
		if err == nil || err.Error() != want {
			t.Errorf("RunHooks returned %v, want %q", err, want)
		}
	}
}
