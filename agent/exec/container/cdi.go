package container

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/starterror"
	"llmos/proto/util/textfile/boundedyaml"
)

// This file reads the specifications of the Container Device Interface (CDI). NVIDIA's tools generate them, and they
// describe what a container needs to use each GPU.

const (
	cdiKind         = "nvidia.com/gpu"
	maxCDIFileBytes = 4 << 20
	cdiHookTimeout  = time.Minute
)

// CDIDirs are the standard directories of the specifications. A later one overrides an earlier one.
var CDIDirs = []string{"/etc/cdi", "/var/run/cdi"}

// CDIEdits lists what CDI adds to a container.
type CDIEdits struct {
	Env    []string   `yaml:"env"`
	Nodes  []CDINode  `yaml:"deviceNodes"`
	Mounts []CDIMount `yaml:"mounts"`
	Hooks  []CDIHook  `yaml:"hooks"`
}

// CDINode is a device file.
type CDINode struct {
	Path     string `yaml:"path"`
	HostPath string `yaml:"hostPath"` // empty means the same as Path
}

// CDIMount is a bind mount of a driver's file.
type CDIMount struct {
	HostPath      string   `yaml:"hostPath"`
	ContainerPath string   `yaml:"containerPath"`
	Options       []string `yaml:"options"`
}

// CDIHook is a program of the host that changes a container's files.
type CDIHook struct {
	Name string   `yaml:"hookName"`
	Path string   `yaml:"path"`
	Args []string `yaml:"args"`
	Env  []string `yaml:"env"`
}

type cdiSpec struct {
	Kind    string   `yaml:"kind"`
	All     CDIEdits `yaml:"containerEdits"` // applies to every device
	Devices []struct {
		Name string   `yaml:"name"`
		Own  CDIEdits `yaml:"containerEdits"`
	} `yaml:"devices"`
}

// with returns the edits of e, followed by those of other that e lacks.
func (e CDIEdits) with(other CDIEdits) CDIEdits {
	return CDIEdits{union(e.Env, other.Env), union(e.Nodes, other.Nodes), union(e.Mounts, other.Mounts), union(e.Hooks, other.Hooks)}
}

func union[T any](a, b []T) []T {
	result := slices.Clip(a)
	for _, element := range b {
		if !slices.ContainsFunc(a, func(other T) bool { return reflect.DeepEqual(element, other) }) {
			result = append(result, element)
		}
	}
	return result
}

// loadCDIDevices reads the CDI files in dirs and returns the edits of each NVIDIA GPU, keyed by CDI name.
func loadCDIDevices(dirs []string) map[string]CDIEdits {
	known := map[string]CDIEdits{}
	for _, dir := range dirs {
		files, _ := filepath.Glob(filepath.Join(dir, "*")) // a malformed pattern matches nothing
		for _, f := range files {
			if ext := filepath.Ext(f); ext != ".yaml" && ext != ".yml" && ext != ".json" {
				continue
			}
			info, err := os.Stat(f)
			if err != nil || info.Size() > maxCDIFileBytes {
				continue
			}
			data, err := os.ReadFile(f)
			var spec cdiSpec
			if err != nil || boundedyaml.Unmarshal(data, &spec) != nil || spec.Kind != cdiKind {
				continue
			}
			for _, d := range spec.Devices {
				known[d.Name] = spec.All.with(d.Own)
			}
		}
	}
	return known
}

// resolveCDINames returns the CDI names of the task's devices, matching by UUID and otherwise by
// device file. Numeric CDI names follow the order of nvidia-smi, which may differ from the numbers
// of the device files. If a device has no CDI name, missing is the device's ID.
func resolveCDINames(known map[string]CDIEdits, files, ids []string) (names []string, missing string) {
	for i, id := range ids {
		name := id
		if _, direct := known[name]; !direct && i < len(files) && !strings.HasPrefix(id, "MIG") {
			name = cdiNameForDeviceFile(known, files[i])
		}
		if _, ok := known[name]; !ok {
			return nil, id
		}
		names = append(names, name)
	}
	return names, ""
}

// cdiNameForDeviceFile returns the CDI name whose only GPU device file is file, or "" if there is
// none.
func cdiNameForDeviceFile(known map[string]CDIEdits, file string) string {
	for _, name := range slices.Sorted(maps.Keys(known)) {
		var gpus []string
		for _, node := range known[name].Nodes {
			path := cmp.Or(node.HostPath, node.Path)
			if _, err := strconv.Atoi(strings.TrimPrefix(filepath.Base(path), nvidiaDevicePrefix)); err == nil {
				gpus = append(gpus, path)
			}
		}
		if len(gpus) == 1 && gpus[0] == file {
			return name
		}
	}
	return ""
}

// FindCDIEdits returns what a container needs for the devices with the given IDs and files. missing is the ID of an NVIDIA
// GPU that no specification in dirs describes. Other devices need no specification.
func FindCDIEdits(dirs, files, ids []string) (edits CDIEdits, missing string) {
	if len(ids) == 0 {
		return edits, ""
	}
	known := loadCDIDevices(dirs)
	names, missing := resolveCDINames(known, files, ids)
	if !slices.ContainsFunc(files, IsNVIDIADeviceFile) {
		missing = ""
	}
	for _, name := range names {
		edits = edits.with(known[name])
	}
	return edits, missing
}

// OutdatedCDIError explains a failure to apply a specification, which is no fault of the job.
func OutdatedCDIError(err error) error {
	const message = "the node's CDI specification cannot be applied (to update it, run: nvidia-ctk cdi generate): %w"
	return starterror.Wrap(starterror.Node, false, fmt.Errorf(message, err))
}

// cdiHookStages are the stages of an OCI runtime that precede the change of the root, in their order.
var cdiHookStages = []string{"prestart", "createRuntime", "createContainer"}

// deviceNodeHook stops NVIDIA's libraries from creating device files. The hook fails without the container's /proc, which is
// mounted after the hooks. A task does not need the hook, because it lacks CAP_MKNOD.
const deviceNodeHook = "disable-device-node-modification"

func (e CDIEdits) hooksToRun() (hooks []CDIHook, err error) {
	stage := func(hook CDIHook) int { return slices.Index(cdiHookStages, hook.Name) }
	for _, hook := range e.Hooks {
		if stage(hook) < 0 {
			return nil, OutdatedCDIError(fmt.Errorf("llmos does not run %s hooks", hook.Name))
		}
		if !slices.Contains(hook.Args, deviceNodeHook) {
			hooks = append(hooks, hook)
		}
	}
	slices.SortStableFunc(hooks, func(a, b CDIHook) int { return cmp.Compare(stage(a), stage(b)) })
	return hooks, nil
}

// RunHooks runs the hooks that precede the change of a container's root. A hook reads the container's state from stdin,
// and finds root in the file config.json in bundle. Hooks run as root on the image's files, so they get none of its variables.
func (e CDIEdits) RunHooks(ctx context.Context, bundle, root string) error {
	hooks, err := e.hooksToRun()
	if len(hooks) == 0 {
		return err
	}
	const ociVersion = "1.2.0"
	config, _ := json.Marshal(map[string]any{"ociVersion": ociVersion, "root": map[string]string{"path": root}})
	if err := os.WriteFile(filepath.Join(bundle, "config.json"), config, 0o600); err != nil {
		return err
	}
	state, _ := json.Marshal(map[string]any{"ociVersion": ociVersion, "id": "llmos", "status": "creating",
		"pid": unix.Gettid(), "bundle": bundle})
	ctx, cancel := context.WithTimeout(ctx, cdiHookTimeout)
	defer cancel()
	for _, hook := range hooks {
		var output outputTail
		cmd := exec.CommandContext(ctx, hook.Path)
		cmd.Args = hook.Args
		cmd.Env = append([]string{}, hook.Env...) // nil would pass the shim's variables
		cmd.Dir = bundle
		cmd.Stdin = bytes.NewReader(state)
		cmd.Stderr = &output
		cmd.WaitDelay = time.Second
		if err := cmd.Run(); err != nil { // the image's files can make a hook fail on every node
			command := strings.Join(hook.Args[:min(len(hook.Args), 2)], " ")
			return fmt.Errorf("the CDI hook %s failed: %v: %s", command, err, output.lastLine())
		}
	}
	return nil
}
