package outputlease

import (
	"errors"

	"llmos/agent/taskfs"
)

// A Scope describes a task's View. The agent passes the Scope to the shim, so that both renew a lease
// with the same rights.
type Scope struct {
	Access *taskfs.Access `json:"access"`
	// MountDir is the host directory from which a container's working directory is mounted. It is empty
	// for a task without a container.
	MountDir string `json:"mount_dir,omitempty"`
	Workdir  string `json:"workdir"` // relative to MountDir, or else absolute
}

// Open returns the View of the task. The caller must close its Base.
func (s Scope) Open() (View, error) {
	if s.MountDir != "" {
		base, err := s.Access.OpenBeneath(s.MountDir, s.Workdir)
		return View{Access: s.Access, Base: base, Workdir: "."}, err
	}
	workdir, err := s.Access.Open(s.Workdir)
	if err != nil {
		return View{}, err
	}
	_ = workdir.Close() // on the host, a link can lead out of the working directory
	root, err := s.Access.Root()
	return View{Access: s.Access, Base: root, Workdir: s.Workdir}, err
}

// Apply calls an operation such as View.Renew in a new View.
func (s Scope) Apply(operation func(View, Lease) error, l Lease) error {
	view, err := s.Open()
	if err != nil {
		return err
	}
	err = operation(view, l)
	return errors.Join(err, view.Base.Close())
}
