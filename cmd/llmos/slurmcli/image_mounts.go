package slurmcli

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
)

// mountResultDirs mounts the working directory and the directories of the output files of a script
// with #LLMOS image. Without the mounts, the results would disappear with the container.
func mountResultDirs(role *pb.RoleSpec, v slurm.Values, nodes []*pb.NodeView) error {
	if role.Image == "" {
		return nil
	}
	var dirs []string
	if _, err := os.Stat(role.Workdir); err == nil { // otherwise the directory is part of the image
		dirs = append(dirs, role.Workdir)
	}
	stdout, stderr := slurm.OutputPatterns(v, false)
	for _, pattern := range []string{stdout, stderr} {
		fixed, _, _ := strings.Cut(pattern, "%")
		dir := filepath.Dir(fixed)
		if !filepath.IsAbs(dir) {
			dir = filepath.Join(role.Workdir, dir)
		}
		if dir != "/dev" {
			dirs = append(dirs, dir)
		}
	}
	for _, dir := range dirs {
		isMounted := slices.ContainsFunc(role.Mounts, func(m *pb.MountSpec) bool { return isWithin(dir, cmp.Or(m.Target, m.Source)) })
		if isMounted {
			continue
		}
		if !slices.ContainsFunc(nodes, func(n *pb.NodeView) bool { return allowsMount(n.Node, dir) }) {
			return fmt.Errorf("the job would lose its files in %s, because no node lets a container mount that directory; "+
				"use --chdir and --output with a directory from #LLMOS mounts, or ask an administrator for llmos agent --allow-mount", dir)
		}
		role.Mounts = append(role.Mounts, &pb.MountSpec{Source: dir, Target: dir})
	}
	return nil
}

func allowsMount(n *pb.Node, dir string) bool {
	return slices.ContainsFunc(n.GetFolders(), func(f *pb.HostFolder) bool { return !f.ReadOnly && isWithin(dir, f.Path) })
}

func isWithin(path, dir string) bool {
	rel, err := filepath.Rel(dir, path)
	return err == nil && filepath.IsLocal(rel)
}
