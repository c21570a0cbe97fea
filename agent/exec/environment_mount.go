package exec

import (
	"maps"
	"path/filepath"
	"slices"

	"llmos/agent/exec/sandbox"
	"llmos/proto/taskconventions"
)

// EnvironmentMount describes the directory that a task finds at taskconventions.EnvironmentRoot. The
// zero value mounts nothing. See "Environment mount" in DESIGN.md.
type EnvironmentMount struct {
	Dir  string `json:"dir"`            // receives the task's changes
	Base string `json:"base,omitempty"` // optional read-only layer below Dir
	Work string `json:"work,omitempty"` // with Base, an empty directory for the kernel
}

// EnvironmentLayersDir returns the directory for the overlay of the task in dir.
func EnvironmentLayersDir(dir string) string { return filepath.Join(dir, "env") }

func (m EnvironmentMount) overlay() sandbox.Overlay {
	o := sandbox.Overlay{Upper: m.Dir, Work: m.Work, Target: taskconventions.EnvironmentRoot}
	if m.Base != "" {
		o.Lower = []string{m.Base}
	}
	return o
}

// CanMount reports whether this host supports the mount. The directories are unusable afterwards.
func (m EnvironmentMount) CanMount() bool {
	return sandbox.View{Overlays: []sandbox.Overlay{m.overlay()}}.CanEnter()
}

// InputMounts describes the inputs that a task gets from the node's copies. With Spec.SeesOnlyMounts, each input
// is a read-only mount. Other tasks get an overlay on Spec.InputsDir.
type InputMounts struct {
	Copies map[string]string `json:"copies"` // by the path of an input; a copy has the input at that path
	Upper  string            `json:"upper"`  // receives the task's changes
	Work   string            `json:"work"`   // an empty directory for the kernel
}

// below returns the mounts that complete the directory of inputs at dir.
func (m InputMounts) below(dir string) (mounts []Mount) {
	for name, root := range m.Copies {
		mounts = append(mounts, Mount{Source: filepath.Join(root, name), Target: filepath.Join(dir, name), ReadOnly: true})
	}
	return mounts
}

// UsesContainerRuntime reports whether Docker or Podman runs the task.
func (spec Spec) UsesContainerRuntime() bool { return spec.SeesOnlyMounts() && spec.Imported == nil }

// SeesOnlyMounts reports whether the task gets no files of the host but its mounts. Apptainer instead starts in the task's view.
func (spec Spec) SeesOnlyMounts() bool { return spec.Image != "" && spec.ApptainerPath == "" }

// overlays returns the overlays of a task's view.
func (spec Spec) overlays() (all []sandbox.Overlay) {
	if m := spec.Inputs; len(m.Copies) > 0 {
		lower := append(slices.Sorted(maps.Values(m.Copies)), spec.InputsDir)
		all = append(all, sandbox.Overlay{Lower: lower, Upper: m.Upper, Work: m.Work, Target: spec.InputsDir})
	}
	if spec.Environment.Dir != "" {
		all = append(all, spec.Environment.overlay())
	}
	return all
}
