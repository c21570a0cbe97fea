package datacmd

import (
	"slices"
	"sync"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/project"
	"llmos/proto/util/humanize"
	"llmos/transport/dirtree"
)

// pushFilter selects the paths that `llmos data push` omits: those that match --exclude, and credentials.
type pushFilter struct {
	isExcluded   func(path string, dir bool) bool // nil without --exclude
	isCredential func(path string, dir bool) bool

	mu          sync.Mutex
	credentials []string // that the filter has omitted
}

func newPushFilter(exclude []string) (*pushFilter, error) {
	isExcluded, err := dirtree.NewExcludeFilter(exclude)
	if err != nil {
		return nil, clibase.InvalidInputf("%w", err).At("--exclude", 0).
			Hint("use .gitignore patterns, such as '*.bin', checkpoints/ or /data/raw")
	}
	// The last matching pattern decides, so a negated --exclude includes a credential.
	isCredential, err := dirtree.NewExcludeFilter(slices.Concat(project.CredentialNames, exclude))
	return &pushFilter{isExcluded: isExcluded, isCredential: isCredential}, err
}

func (f *pushFilter) omits(path string, dir bool) bool {
	if f.isExcluded != nil && f.isExcluded(path, dir) {
		return true
	}
	if !f.isCredential(path, dir) {
		return false
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.credentials = append(f.credentials, path)
	return true
}

// reportCredentials names the omitted credentials.
func (f *pushFilter) reportCredentials(a *clibase.App) {
	const maxPathsShown = 10
	if len(f.credentials) == 0 {
		return
	}
	slices.Sort(f.credentials)
	a.EprintData("not uploading what looks like credentials: %s; use llmos secret, or include a file with --exclude '!NAME'\n",
		clibase.SanitizeLine(humanize.TruncatedList(f.credentials, maxPathsShown)))
}
