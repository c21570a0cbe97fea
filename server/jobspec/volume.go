package jobspec

import (
	"fmt"
	"path"
	"strings"

	"llmos/fsm/admission"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
	"llmos/proto/taskconventions"
)

// This file parses and validates the volumes that a job mounts.

const (
	volumeHint = "use NAME, or NAME:PATH with an absolute path in the container"
	homePrefix = "~/"
)

// ParseVolume parses NAME, NAME:PATH or NAME:~/PROJECT.
func ParseVolume(text string) (*pb.VolumeMount, error) {
	name, target, hasTarget := strings.Cut(text, ":")
	m := &pb.VolumeMount{Name: name, Path: target}
	if project, isHome := strings.CutPrefix(target, homePrefix); isHome {
		m = &pb.VolumeMount{Name: name, Project: project}
	}
	if name == "" || hasTarget && m.Path+m.Project == "" {
		return nil, invalidf("invalid volume %s", fault.Quoted(text)).Hint(volumeHint)
	}
	return m, nil
}

// formatVolume formats m in the syntax of ParseVolume.
func formatVolume(m *pb.VolumeMount) string {
	switch {
	case m.GetProject() != "":
		return m.Name + ":" + homePrefix + m.Project
	case m.GetPath() != "":
		return m.Name + ":" + m.Path
	}
	return m.GetName()
}

func (d *decoder) decodeVolumes(n *yamlNode, field string, r *pb.RoleSpec) {
	var texts []string
	d.stringListReader(&texts)(n, field)
	for i, text := range texts {
		m, err := ParseVolume(text)
		if err != nil {
			d.addParseError(n.items[i], fmt.Sprintf("%s[%d]", field, i), err)
			return
		}
		r.Volumes = append(r.Volumes, m)
	}
}

func (vl *validator) checkVolumes(s *pb.JobSpec) {
	const field = "roles[0].volumes"
	for inner, service := range subjobs.All(&pb.JobSpec{Services: s.Services}) {
		if admission.HasVolumes(service) {
			_ = vl.addErrorf(inner+".volumes", "a service that a job owns cannot mount a volume").Hint("deploy the service separately")
		}
	}
	if f := admission.CheckVolumeMounts(s); f != nil {
		_ = vl.addErrorf(field, "%s", f.Message).Hint("%s", f.Hint)
		return
	}
	if !admission.HasVolumes(s) {
		return
	}
	role := s.Roles[0]
	targets := map[string]bool{}
	for _, m := range role.Mounts {
		targets[mountTarget(m)] = true
	}
	for _, m := range role.Volumes {
		switch {
		case m.Path == "":
		case !path.IsAbs(m.Path) || !isCleanPath(m.Path) || len(m.Path) > maxPathBytes || strings.Contains(m.Path, ":") || m.Project != "":
			_ = vl.addErrorf(field, "invalid path %s for volume %s", fault.Quoted(m.Path), m.Name).Hint(volumeHint)
		case role.Image == "":
			_ = vl.addErrorf(field, "cannot mount volume %s at %s in a task that has no container", m.Name, m.Path).
				Hint("set an image, or omit the path and use $%s", taskconventions.VolumeEnvName(m.Name))
		case targets[m.Path]:
			_ = vl.addErrorf(field, "another mount already uses the path %s", m.Path).
				Hint("give volume %s a different path in the container", m.Name)
		}
		targets[m.Path] = true
	}
}
