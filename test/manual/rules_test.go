package manual

import (
	"regexp"
	"strings"
	"testing"
)

// maxGuideWords is the limit on the manual's words outside docs/reference, as wc -w counts them.
const maxGuideWords = 65_000

func TestManualStaysWithinWordLimit(t *testing.T) {
	words := 0
	for _, page := range readAllPages(t) {
		if strings.HasPrefix(page.Path, "docs/") && !strings.HasPrefix(page.Path, "docs/reference/") {
			words += len(strings.Fields(page.Text))
		}
	}
	if words > maxGuideWords {
		t.Errorf("the manual has %d words outside docs/reference, want at most %d; move detailed rules to the reference",
			words, maxGuideWords)
	}
}

var (
	// commitPattern matches an abbreviated or full commit hash, also in a version such as 0.1.5+g4e47a29.
	commitPattern = regexp.MustCompile(`\bg?([0-9a-f]{7,10}|[0-9a-f]{40})\b`)
	// releaseRowPattern matches a row of the table of releases.
	releaseRowPattern = regexp.MustCompile(`^\| \d+\.\d+\.\d+ \|`)
)

func TestOnlyTheTableOfReleasesNamesCommits(t *testing.T) {
	for _, page := range readAllPages(t) {
		for i, line := range strings.Split(page.Text, "\n") {
			if page.Path == "CHANGELOG.md" && releaseRowPattern.MatchString(line) {
				continue
			}
			for _, match := range commitPattern.FindAllStringSubmatch(line, -1) {
				hash := match[1]
				// Numbers and words such as "defaced" are not hashes.
				if strings.ContainsAny(hash, "abcdef") && strings.ContainsAny(hash, "0123456789") {
					t.Errorf("%s:%d names the commit %s, want a release number", page.Path, i+1, hash)
				}
			}
		}
	}
}
