package envbuild

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"llmos/agent/envspec"
	"llmos/proto/util/lazyregexp"
)

// This file repeats the searches for packages that the build of a wheel has made. Such a search opens no
// file, so inotify does not report it.

// The kinds of lookups that python/llmos_lookups.py records. The argument follows the colon.
const (
	moduleLookup       = "module:"       // the full name of a module
	distributionPrefix = "distribution:" // the name of a distribution
	packagesLookup     = "packages:"     // a listing of all distributions
	entryPointsLookup  = "entry-points:" // a group of entry points, or "" for all groups
	directoryLookup    = "directory:"    // a listed directory
	probeLookup        = "probe:"        // a path whose presence was tested
	fileLookup         = "file:"         // a file that was opened for reading
	variableRead       = "variable:"     // the name of an environment variable
	environLookup      = "environ:"      // an iteration over all environment variables
	programLookup      = "program:"      // a started program
	commandLookup      = "command:"      // the command line of a started program
	unknownLookup      = "unknown:"      // some lookups were not recorded
)

// lookupsFile has the lookups of all Python processes of a build. It is in wheelServer.dir.
const lookupsFile = "lookups"

// lookups has the sorted arguments for each kind of lookup.
type lookups map[string][]string

func parseLookups(lines []string) lookups {
	l := lookups{}
	for _, line := range slices.Compact(slices.Sorted(slices.Values(lines))) {
		kind, argument, _ := strings.Cut(line, ":")
		l[kind+":"] = append(l[kind+":"], argument)
	}
	return l
}

// nameSeparators matches the characters that are equivalent in the name of a distribution.
var nameSeparators = lazyregexp.New(`[-_.]+`)

// packageFinder finds modules and distributions in an environment.
type packageFinder struct {
	searchPath []string
	listings   map[string]map[string]bool // the modules and distributions, by directory
}

// newPackageFinder returns a finder for the directories of sys.path that are below root. The key of a wheel
// covers the source and the isolated build requirements.
func newPackageFinder(root string, searchPath []string) packageFinder {
	isOutside := func(dir string) bool { return !envspec.IsBelow(dir, root) }
	return packageFinder{searchPath: slices.DeleteFunc(slices.Clone(searchPath), isOutside), listings: map[string]map[string]bool{}}
}

// has reports whether the environment has a module, such as "a.b", or a distribution, such as "distribution:a".
func (f packageFinder) has(lookup string) bool {
	parent, name := filepath.Split(strings.ReplaceAll(lookup, ".", "/"))
	if distribution, ok := strings.CutPrefix(lookup, distributionPrefix); ok {
		parent, name = "", distributionLookup(distribution)
	}
	return slices.ContainsFunc(f.searchPath, func(dir string) bool { return f.list(filepath.Join(dir, parent))[name] })
}

// list returns the modules and distributions in a directory.
func (f packageFinder) list(dir string) map[string]bool {
	if names := f.listings[dir]; names != nil {
		return names
	}
	names := map[string]bool{}
	entries, _ := os.ReadDir(dir) // a missing directory has no packages
	for _, e := range entries {
		switch ext := filepath.Ext(e.Name()); ext {
		case "", ".py", ".pyc", ".so":
			module, _, _ := strings.Cut(e.Name(), ".")
			names[module] = true
		case ".dist-info", ".egg-info":
			distribution, _, _ := strings.Cut(strings.TrimSuffix(e.Name(), ext), "-")
			names[distributionLookup(distribution)] = true
		}
	}
	f.listings[dir] = names
	return names
}

func distributionLookup(name string) string {
	return distributionPrefix + nameSeparators().ReplaceAllString(strings.ToLower(name), "_")
}
