package envbuild

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"llmos/agent/envspec"
	"llmos/proto/util/lazyregexp"
)

// This file repeats the listings of packages, entry points and directories in the build of a wheel.
// A test for a path counts as a listing of that path.

// listingCommand matches a command that can list the packages without Python.
var listingCommand = lazyregexp.New(`\buv pip (list|freeze|show|tree)\b|\b(ls|find) .*site-packages|site-packages/[\w.-]*\*`)

// recordListings returns the digests of the listings that a build has made.
func (s *wheelServer) recordListings(o observations, searchPath []string) map[string]string {
	digests := map[string]string{}
	add := func(listing string) { digests[listing] = s.digestListing(listing, searchPath) }
	hasListingCommand := func(file string) bool {
		text, _ := readStart(file) // the build can delete a script
		return isScript(file) && listingCommand().Match(text)
	}
	runsListing := slices.ContainsFunc(o.lookups[commandLookup], listingCommand().MatchString)
	if len(o.lookups[packagesLookup]) > 0 || runsListing || slices.ContainsFunc(o.sourceScripts, hasListingCommand) {
		add(packagesLookup)
	}
	for _, group := range o.lookups[entryPointsLookup] {
		add(entryPointsLookup + group)
	}
	for _, kind := range []string{directoryLookup, probeLookup} {
		for _, file := range o.lookups[kind] {
			if name, ok := strings.CutPrefix(file, s.prefix+"/"); ok {
				add(kind + name)
			}
		}
	}
	return digests
}

// digestListing returns a digest of the result that a listing has in the environment.
func (s *wheelServer) digestListing(listing string, searchPath []string) string {
	if dir, ok := strings.CutPrefix(listing, directoryLookup); ok {
		return envspec.Digest(listNames(filepath.Join(s.prefix, dir)))
	}
	if name, ok := strings.CutPrefix(listing, probeLookup); ok {
		info, err := os.Stat(filepath.Join(s.prefix, name))
		if err != nil {
			return ""
		}
		return info.Mode().Type().String()
	}
	group, isEntryPoints := strings.CutPrefix(listing, entryPointsLookup)
	var found []string
	for _, dir := range newPackageFinder(s.root, searchPath).searchPath {
		for _, name := range listNames(dir) {
			if !isEntryPoints {
				found = append(found, name)
			} else if entries := readEntryPoints(filepath.Join(dir, name), group); len(entries) > 0 {
				found = append(found, envspec.Digest(name, entries))
			}
		}
	}
	return envspec.Digest(found)
}

func listNames(dir string) (names []string) {
	entries, _ := os.ReadDir(dir) // a missing directory is empty
	for _, e := range entries {
		if e.Name() != "__pycache__" {
			names = append(names, e.Name())
		}
	}
	return names
}

// readEntryPoints returns the entry points of a group in a metadata directory. "" selects all groups.
func readEntryPoints(dir, group string) (entries []string) {
	text, _ := os.ReadFile(filepath.Join(dir, "entry_points.txt")) // most packages have no such file
	section := ""
	for line := range strings.Lines(string(text)) {
		line = strings.TrimSpace(line)
		if strings.HasPrefix(line, "[") {
			section = strings.Trim(line, "[]")
		} else if line != "" && (group == "" || group == section) {
			entries = append(entries, section+" "+line)
		}
	}
	return entries
}
