package submit

import (
	"cmp"
	"context"
	"path/filepath"

	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

// preparedRole holds the results of prepareRole, for the inner jobs that inherit the role's code.
type preparedRole struct {
	nodes        *pb.InspectWorkdirResponse
	usesLocalEnv bool
}

// prepareInheritingRole is prepareRole for a role that inherits the project of its owner. The role shares
// the owner's upload and environment if it can. Otherwise the same project is prepared for this role.
func (p *Preparer) prepareInheritingRole(ctx context.Context, spec *pb.JobSpec, role *pb.RoleSpec) (nodes *pb.InspectWorkdirResponse, usesLocalEnv bool, err error) {
	own := p.Sources.Projects[role]
	project := p.Sources.Projects[own.InheritsFrom]
	source := p.roles[own.InheritsFrom]
	isUploaded := own.InheritsFrom.Workdir == ""
	needsCopy := !isUploaded && jobspec.HasRelativeOutputs(role)
	reuses := own.InheritsEnvironment(role) && !needsCopy
	if reuses && source.nodes != nil {
		probe := source.nodes.Sharing == pb.DirectorySharing_DIRECTORY_SHARING_SHARED
		nodes, err = p.inspectNodes(ctx, spec, filepath.Clean(project.Dir), probe)
		if err != nil {
			return nil, false, err
		}
		lacksDirectory := nodes.GetSharing() == pb.DirectorySharing_DIRECTORY_SHARING_NOT_SHARED
		hasOtherPlatform := nodes.GetPlatform() != "" && nodes.Platform != source.nodes.Platform
		reuses = !lacksDirectory && !hasOtherPlatform
	}
	if reuses {
		own.InheritCode(role)
		return source.nodes, source.usesLocalEnv, nil
	}
	if own.Requirements == jobspec.NoRequirements {
		project = jobspec.Project{Dir: project.Dir, Code: project.Code, Requirements: own.Requirements}
	}
	project.Setup = cmp.Or(own.Setup, project.Setup)
	project.InheritsFrom = own.InheritsFrom
	if needsCopy {
		role.Workdir = ""
	}
	p.Sources.Projects[role] = project
	return p.prepareRole(ctx, spec, role)
}
