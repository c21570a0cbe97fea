package schedulerinput

import (
	"path"
	"strings"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/server/scheduler"
)

// The directories that a node allows tasks to mount are passed to the scheduler as labels with
// these prefixes. Operator-defined labels cannot have such keys.
const (
	mountPathLabelPrefix = "folder at "
	mountNameLabelPrefix = "folder named "
)

// addMountLabels adds a label for each directory that tasks may mount on n.
func addMountLabels(n *pb.Node, labels map[string]string) {
	for _, f := range n.GetFolders() {
		labels[mountPathLabelPrefix+path.Clean(f.GetPath())] = ""
		if f.GetName() != "" {
			labels[mountNameLabelPrefix+f.Name] = ""
		}
	}
}

// labelRunsImageFiles marks nodes that can run a container image from a file.
const labelRunsImageFiles = "runs image files"

// withHostRequirements returns where, extended by the requirements of the roles' containers. An
// image file requires a node with Apptainer. Each mount requires a node that allows the source
// directory or a parent directory.
func withHostRequirements(where *scheduler.NodeExpr, roles []*pb.RoleSpec) *scheduler.NodeExpr {
	var all []scheduler.NodeExpr
	for _, r := range roles {
		if taskconventions.IsImageFile(r.GetImage()) {
			all = append(all, scheduler.NodeExpr{Any: []scheduler.NodeExpr{{Match: &scheduler.LabelMatch{Key: labelRunsImageFiles}}}, Description: "Apptainer can run " + r.GetImage(),
				Remedy: "use an image from a registry, or ask a cluster operator to install Apptainer on a node"})
		}
		for _, m := range r.GetMounts() {
			all = append(all, scheduler.NodeExpr{Any: mountSourceMatchers(m.GetSource()), Description: "tasks are allowed to mount " + m.GetSource(),
				Remedy: "correct or remove the mount, or ask a cluster operator to allow the directory with llmos agent --allow-mount"})
		}
	}
	if len(all) == 0 {
		return where
	}
	if where != nil {
		all = append(all, *where)
	}
	return &scheduler.NodeExpr{All: all}
}

// mountSourceMatchers returns label matches, any one of which allows a task to mount source.
func mountSourceMatchers(source string) (matchers []scheduler.NodeExpr) {
	if !strings.HasPrefix(source, "/") {
		name, _, _ := strings.Cut(source, "/")
		return []scheduler.NodeExpr{{Match: &scheduler.LabelMatch{Key: mountNameLabelPrefix + name}}}
	}
	for at := path.Clean(source); ; at = path.Dir(at) {
		matchers = append(matchers, scheduler.NodeExpr{Match: &scheduler.LabelMatch{Key: mountPathLabelPrefix + at}})
		if at == "/" {
			return matchers
		}
	}
}
