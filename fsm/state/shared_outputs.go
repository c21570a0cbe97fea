package state

import (
	"iter"
	"path"
	"strings"

	"llmos/fsm/btree"
	pb "llmos/proto/llmos/v1"
)

// This file indexes the unfinished jobs by the outputs that they write outside a private directory.

// SharedOutputPaths returns the absolute host path of each output of a job that is not in a task's
// private directory.
func SharedOutputPaths(spec *pb.JobSpec) (paths []string) {
	for _, role := range spec.GetRoles() {
		if role.GetWorkdir() == "" || role.Image != "" {
			continue
		}
		for _, out := range role.Outputs {
			paths = append(paths, hostPath(role, path.Join(role.Workdir, out.GetPath())))
		}
	}
	return paths
}

// hostPath resolves a clean path of a task through the innermost mount that contains the path.
func hostPath(role *pb.RoleSpec, name string) string {
	resolved, longest := name, 0
	for _, m := range role.Mounts {
		target := path.Clean(m.GetTarget())
		rest, isInside := strings.CutPrefix(name+"/", target+"/")
		if isInside && len(target) > longest {
			resolved = path.Join(m.GetSource(), rest)
			longest = len(target)
		}
	}
	return resolved
}

// outputKey ends a path with a slash, so that the key of a directory begins the keys of its contents.
func outputKey(name string) string { return strings.TrimSuffix(name, "/") + "/" }

// indexSharedOutputs updates outputWriters. An array stands for its elements, and a cron job is
// represented by its runs.
func (t *Txn) indexSharedOutputs(old, j *pb.Job) {
	isFinished := IsJobFinished(j.State)
	if old != nil && old.Spec == j.Spec && !isFinished {
		return
	}
	before, after := SharedOutputPaths(old.GetSpec()), SharedOutputPaths(j.Spec)
	if len(before)+len(after) == 0 || j.Spec.Cron != nil || j.Standby != nil || t.isArrayTask(j) {
		return
	}
	for _, name := range before {
		t.outputWriters.Remove(nulTerminatedKey(outputKey(name), j.Id))
	}
	if isFinished {
		return
	}
	for _, name := range after {
		t.outputWriters.Put(nulTerminatedKey(outputKey(name), j.Id), j.Id)
	}
}

// OutputWriters iterates over the IDs of the unfinished jobs that have a shared output at, above or
// below the host path name. An ID can repeat.
func (s *State) OutputWriters(name string) iter.Seq[string] {
	return outputWriters(s.outputWriters.Root(), name)
}

// OutputWriters is like State.OutputWriters, but sees the transaction's writes.
func (t *Txn) OutputWriters(name string) iter.Seq[string] {
	return outputWriters(t.outputWriters.Root(), name)
}

func outputWriters(root *btree.Node[string], name string) iter.Seq[string] {
	key := outputKey(name)
	return func(yield func(string) bool) {
		for i := range len(key) {
			if key[i] != '/' {
				continue
			}
			prefix := []byte(key[:i+1])
			if i < len(key)-1 { // a parent directory must match exactly
				prefix = append(prefix, 0)
			}
			for id := range valuesWithPrefix(root, prefix) {
				if !yield(id) {
					return
				}
			}
		}
	}
}
