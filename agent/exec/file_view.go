package exec

import (
	"io/fs"
	"maps"
	"slices"

	"llmos/proto/taskconventions"
)

// FileView describes where the host has the files that a task sees.
type FileView struct {
	// The mount with the longest matching target contains a path. An empty source means that the
	// files are not available after the task has ended.
	Mounts []Mount
	// Directories of the agent that the task may use, besides the task's directory.
	Own []string
}

// ReadFileView returns the view of the task in dir.
func ReadFileView(dir string) (FileView, error) {
	var spec Spec
	if found, err := readJSON(dir, specFile, &spec); err != nil {
		return FileView{}, err
	} else if !found {
		return FileView{}, fs.ErrNotExist
	}
	view := FileView{Own: []string{spec.CacheDir, spec.MemoryTierDir}}
	if spec.Image != "" {
		view.Mounts = containerView(dir, spec)
	} else {
		view.Mounts = processView(dir, spec)
	}
	for _, m := range view.Mounts {
		if m.Target != "" && (m.Source == dir || m.Source == spec.InputsDir) {
			view.Mounts = append(view.Mounts, spec.Inputs.below(replaceDir(spec.InputsDir, m.Source, m.Target))...)
		}
	}
	view.Own = slices.AppendSeq(view.Own, maps.Values(spec.Inputs.Copies))
	for _, v := range spec.Volumes {
		view.Own = append(view.Own, v.Dir())
		view.Mounts = append(view.Mounts, Mount{Source: v.Dir(), Target: v.Path()})
	}
	if spec.Environment.Dir != "" { // the overlay ends with the task
		view.Mounts = append(view.Mounts, Mount{Target: taskconventions.EnvironmentRoot})
	}
	view.Mounts = append(view.Mounts, Mount{Target: spec.Secrets.Dir})
	view.Mounts = slices.DeleteFunc(view.Mounts, func(m Mount) bool { return m.Target == "" })
	return view, nil
}

func containerView(dir string, spec Spec) []Mount {
	mounts := slices.Clone(spec.Mounts)
	spec.Mounts = nil
	for _, m := range containerMounts(dir, spec) {
		mounts = append(mounts, Mount{Source: m.Source, Target: m.Target})
	}
	return mounts
}

func processView(dir string, spec Spec) []Mount {
	mounts := []Mount{{Source: "/", Target: "/"}, {Source: dir, Target: spec.ShortDir}}
	for _, same := range []string{dir, spec.JobDir, spec.CacheDir, spec.MemoryTierDir} {
		mounts = append(mounts, Mount{Source: same, Target: same})
	}
	if spec.hasStablePaths() {
		mounts = append(mounts, Mount{Source: dir, Target: StableTaskDir})
	}
	for target := range newTaskSandbox(dir, spec).view.Replaced {
		mounts = append(mounts, Mount{Target: target})
	}
	return mounts
}
