package jobspec

import (
	"fmt"
	"slices"
	"strings"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// File is a parsed job file. Its Spec passes Validate.
type File struct {
	Name string // file name as the user gave it
	Spec *pb.JobSpec

	d *decoder
}

// ParseFile is like Parse, but also keeps the line numbers of fields. path corresponds to the name
// argument of Parse. name is the file name to show in errors.
func ParseFile(name, path string, src []byte) (*File, error) {
	return ParseLocalFile(name, path, src, nil)
}

// ReadFileFunc returns the content of a file that a job file names.
type ReadFileFunc func(path string) ([]byte, error)

// ParseLocalFile is like ParseFile, but also accepts a sweep with a parameter file and a job file
// in checkpoint.each, which it reads with readFile. A server must use ParseFile, so that a job file cannot read the server's files.
func ParseLocalFile(name, path string, src []byte, readFile ReadFileFunc) (*File, error) {
	return ParseWithOverride(name, path, src, readFile, func(*File) error { return nil })
}

// ParseWithOverride is like ParseLocalFile, but lets override change the decoded fields. Defaults
// and validation follow, so a change has the same result as an edit of the file. An error from
// override is returned unchanged. override is not called if the file cannot be decoded.
func ParseWithOverride(name, path string, src []byte, readFile ReadFileFunc, override func(*File) error) (*File, error) {
	d := &decoder{path: path, lines: map[string]int{}, readFile: readFile}
	root := d.parseTree(src)
	if root == nil {
		return nil, d.sortedErrors()
	}
	f := &File{Name: name, Spec: d.decodeJobFields(root), d: d}
	if len(d.errs) == 0 {
		if err := override(f); err != nil {
			return nil, err
		}
	}
	if _, err := d.completeJob(f.Spec); err != nil {
		return nil, err
	}
	return f, nil
}

// HasGPURange reports whether a role's task count comes from a range in resources.gpus.
func (f *File) HasGPURange(r *pb.RoleSpec) bool {
	return slices.ContainsFunc(f.d.gpuRanges, func(g gpuRange) bool { return g.role == r })
}

// FieldLine returns the line number of field or of its nearest enclosing field, or 0 if unknown.
func (f *File) FieldLine(field string) int {
	return f.d.fieldLine(f.d.fileField(field))
}

// Sweep returns the definition from which the spec's parameters were expanded.
func (f *File) Sweep() Sweep { return f.d.sweep }

// JobName returns the name by which other files in the same submission refer to this job.
func (f *File) JobName() string { return f.Spec.GetName() + f.Spec.GetGenerateName() }

// FileError is an error in one of several job files.
type FileError struct {
	File string
	Err  *fault.Error // has the kind ERROR_KIND_INVALID, a field and a line
}

// Error returns the file name followed by the error message.
func (f *FileError) Error() string { return f.File + ": " + f.Err.Error() }

// Unwrap returns f.Err.
func (f *FileError) Unwrap() error { return f.Err }

// SortByDependencies sorts job files so that each file follows the files that its `after` field
// names. Otherwise, the original order is kept. needs[i][k] is the index in sorted of the k-th
// dependency of sorted[i], or -1 if that dependency is not among the files. A dependency cycle or a
// dependency on a duplicate name results in a *FileError.
func SortByDependencies(files []*File) (sorted []*File, needs [][]int, err error) {
	byName := map[string]int{}
	twice := map[string]int{}
	for i, f := range files {
		if _, taken := byName[f.JobName()]; taken {
			twice[f.JobName()] = i
			continue
		}
		byName[f.JobName()] = i
	}
	deps := make([][]int, len(files)) // indices into files
	for i, f := range files {
		for k, dep := range f.Spec.After {
			at, inSet := byName[dep.Job]
			if second, ambiguous := twice[dep.Job]; ambiguous {
				return nil, nil, f.dependencyError(k, "dependency %s is ambiguous: both %s and %s define a job with that name", quoteInput(dep.Job), files[at].Name, files[second].Name).
					withHint("give each job a unique name")
			}
			if !inSet {
				at = -1
			}
			deps[i] = append(deps[i], at)
		}
	}
	placed := make([]int, len(files)) // index in sorted plus 1; 0 if not placed
	for _, next := range TopologicalOrder(deps) {
		sorted = append(sorted, files[next])
		placed[next] = len(sorted)
		need := make([]int, len(deps[next]))
		for k, w := range deps[next] {
			need[k] = -1
			if w >= 0 {
				need[k] = placed[w] - 1
			}
		}
		needs = append(needs, need)
	}
	if len(sorted) < len(files) {
		return nil, nil, dependencyCycleError(files, deps, placed)
	}
	return sorted, needs, nil
}

func (f *File) dependencyError(dep int, format string, args ...any) *FileError {
	field := fmt.Sprintf("after[%d]", dep)
	return &FileError{File: f.Name, Err: invalidf(format, args...).At(field, f.FieldLine(field))}
}

func (f *FileError) withHint(text string) *FileError {
	f.Err.Hint("%s", text)
	return f
}

// dependencyCycleError finds a cycle among the files that could not be placed and describes it.
func dependencyCycleError(files []*File, deps [][]int, placed []int) *FileError {
	at := slices.Index(placed, 0)
	var path []int
	for !slices.Contains(path, at) {
		path = append(path, at)
		k := slices.IndexFunc(deps[at], func(w int) bool { return w >= 0 && placed[w] == 0 })
		at = deps[at][k]
	}
	path = path[slices.Index(path, at):]
	first := path[0]
	k := slices.IndexFunc(deps[first], func(w int) bool { return w >= 0 && placed[w] == 0 })
	if len(path) == 1 {
		return files[first].dependencyError(k, "the job depends on itself").withHint("remove the dependency, or specify another job")
	}
	names := make([]string, 0, len(path)+1)
	for _, i := range append(path, first) {
		names = append(names, files[i].JobName())
	}
	return files[first].dependencyError(k, "dependency cycle: %s", strings.Join(names, " after ")).withHint("to break the cycle, remove one of these jobs from an after field")
}
