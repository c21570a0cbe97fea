package envspec

import (
	"maps"
	"path"
	"slices"
	"strings"
	"unicode/utf8"

	"llmos/proto/limits"
)

// This file derives the inputs of a build from the files and directories that the build has opened.

// Accesses are the observed accesses of a build to a Tree.
type Accesses struct {
	Opened  map[string]bool // names of files and directories; the root is "."
	GitTags bool            // the build used Options.Versions
	LacksUV bool            // neither the node nor the environment has uv
	Unknown bool            // some accesses were not observed
	// OnPath has the directories of the editable packages that Python finds through its search path. Such an
	// installation already includes a top-level package that is added later.
	OnPath []string
	// Variables has the sorted names of the environment variables that the build has used.
	Variables []string
	// HasPartialVariables is true if Variables covers only the variables that the job sets.
	HasPartialVariables bool
	ToolVariables       ToolVariables
}

// compiledExtensions are the extensions of the sources of extension modules.
var compiledExtensions = []string{".c", ".cc", ".cpp", ".cxx", ".cu", ".hip", ".pyx", ".f90", ".rs"}

// InputNames returns the names of the inputs on which the build depends, within the limits that the
// servers enforce.
func (a Accesses) InputNames(t Tree) []string {
	names := map[string]bool{}
	if a.Unknown {
		names[TreeInput+"."] = true
	} else {
		a.addFiles(t, names)
		a.addListings(t, names)
	}
	const reserved = 3 // for the inputs without a path
	named := slices.Concat(namedVariableInputs(a.Variables), a.ToolVariables.inputNames())
	if a.HasPartialVariables {
		named = append(named, variableNamesInput)
	}
	list := slices.Concat(coarsen(names, limits.BuildInputs-reserved-len(named)), named, []string{variablesInput})
	if a.GitTags || a.Unknown {
		list = append(list, GitTagsInput)
	}
	if a.LacksUV {
		list = append(list, runsUVInput)
	}
	return list
}

// addFiles adds the opened files, and the links through which the build may have reached a file.
func (a Accesses) addFiles(t Tree, names map[string]bool) {
	usedDirs := map[string]bool{}
	for name := range t.Files {
		if a.Opened[name] && !isDocumentation(name) {
			names[FileInput+name] = true
			for ; name != "."; name = path.Dir(name) {
				usedDirs[name] = true
			}
		}
	}
	for name, target := range t.Links {
		if target = path.Join(path.Dir(name), target); usedDirs[target] || t.Links[target] != "" {
			names[FileInput+name] = true
		}
	}
}

// addListings adds the directories in which a new file would change the result. Build backends list
// most directories of a project and ignore what they find. A listing therefore counts only if the build
// has also opened all listed files of a kind, because it would then open a new file of that kind too.
func (a Accesses) addListings(t Tree, names map[string]bool) {
	// Each value is true as long as the build has opened all files of the group.
	byGlob, allBelow, modulesBelow := map[string]bool{}, map[string]bool{}, map[string]bool{}
	count := func(groups map[string]bool, group string, opened bool) {
		all, seen := groups[group]
		groups[group] = opened && (all || !seen)
	}
	for name := range t.Files {
		if isDocumentation(name) || IsManifest(name) {
			continue
		}
		count(byGlob, globOf(name), a.Opened[name])
		for dir := path.Dir(name); dir != "."; dir = path.Dir(dir) {
			if count(allBelow, dir, a.Opened[name]); path.Ext(name) == ".py" {
				count(modulesBelow, dir, a.Opened[name])
			}
		}
	}
	isComplete := func(dir string) bool {
		return a.Opened[dir] && (allBelow[dir] || modulesBelow[dir]) && !t.IsPackageDir(dir)
	}
	for dir := range a.Opened {
		switch {
		case isComplete(path.Dir(dir)):
		case isComplete(dir):
			names[namesInput+dir] = true
		case slices.Contains(a.OnPath, dir):
		case t.IsPackageDir(dir), dir != "." && byGlob[path.Join(dir, "*.py")]:
			names[packagesInput+dir] = true
		}
	}
	for glob, all := range byGlob {
		// Every tool lists the top directory, where the only file of a kind is usually opened by its name.
		dir := path.Dir(glob)
		isTop := dir == "." || t.IsPackageDir(dir)
		if all && a.Opened[dir] && !isComplete(dir) && (!isTop || slices.Contains(compiledExtensions, path.Ext(glob))) {
			names[globInput+glob] = true
		}
	}
}

// coarsen returns at most limit valid names that cover all names. It replaces the inputs below a
// directory with the directory's tree, and starts with the deepest directories.
func coarsen(names map[string]bool, limit int) []string {
	pathOf := func(name string) string { _, at, _ := strings.Cut(name, ":"); return at }
	for {
		list := slices.Sorted(maps.Keys(names))
		replaced := slices.DeleteFunc(slices.Clone(list), func(name string) bool { return len(name) <= limits.BuildInputNameBytes && utf8.ValidString(name) })
		if len(replaced) == 0 && len(list) <= limit {
			return list
		}
		if len(replaced) == 0 {
			depth := func(name string) int { return strings.Count(pathOf(name), "/") }
			deepest := depth(slices.MaxFunc(list, func(a, b string) int { return depth(a) - depth(b) }))
			replaced = mostCrowded(slices.DeleteFunc(list, func(name string) bool { return depth(name) < deepest }), pathOf, len(list)-limit)
		}
		trees := map[string]bool{}
		for _, name := range replaced {
			trees[path.Dir(pathOf(name))] = true
		}
		maps.DeleteFunc(names, func(name string, _ bool) bool {
			at := pathOf(name)
			for at != "." && !trees[at] {
				at = path.Dir(at)
			}
			return trees[at]
		})
		for dir := range trees {
			names[TreeInput+dir] = true
		}
	}
}

// mostCrowded returns one of the names from each of the directories with the most names. It stops once
// replacing those directories would remove excess names.
func mostCrowded(names []string, pathOf func(string) string, excess int) (picked []string) {
	byDir := map[string][]string{}
	for _, name := range names {
		dir := path.Dir(pathOf(name))
		byDir[dir] = append(byDir[dir], name)
	}
	dirs := slices.Sorted(maps.Keys(byDir))
	slices.SortStableFunc(dirs, func(a, b string) int { return len(byDir[b]) - len(byDir[a]) })
	for _, dir := range dirs {
		picked = append(picked, byDir[dir][0])
		if excess -= len(byDir[dir]) - 1; excess <= 0 {
			break
		}
	}
	return picked
}
