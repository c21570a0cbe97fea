package exec

import (
	"path/filepath"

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
	return sandbox.Overlay{Lower: m.Base, Upper: m.Dir, Work: m.Work, Target: taskconventions.EnvironmentRoot}
}

// CanMount reports whether this host supports the mount. The directories are unusable afterwards.
func (m EnvironmentMount) CanMount() bool {
	return sandbox.View{Overlays: []sandbox.Overlay{m.overlay()}}.CanEnter()
}

// ProtectedDir is a directory that a task changes only through an overlay.
type ProtectedDir struct {
	Dir   string `json:"dir"`
	Upper string `json:"upper"` // receives the task's changes
	Work  string `json:"work"`  // an empty directory for the kernel
}

// overlays returns the overlays of a task's view.
func (spec Spec) overlays() (all []sandbox.Overlay) {
	for _, p := range spec.ProtectedDirs {
		all = append(all, sandbox.Overlay{Lower: p.Dir, Upper: p.Upper, Work: p.Work, Target: p.Dir})
	}
	if spec.Environment.Dir != "" {
		all = append(all, spec.Environment.overlay())
	}
	return all
}
