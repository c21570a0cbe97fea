package hostcheck

import (
	"strings"

	"llmos/proto/util/humanize"
)

// gpuListPhrase returns a subject and verb for a list of GPU numbers, such as "GPU 3 is" or "GPUs
// 0, 1 and 4 are".
func gpuListPhrase(numbers []string, one, more string) string {
	return humanize.PluralForm(len(numbers), "GPU ", "GPUs ") + humanize.JoinWithAnd(numbers) + " " +
		humanize.PluralForm(len(numbers), one, more)
}

// textBefore returns the text before the first sep, or all of s if sep does not occur.
func textBefore(s, sep string) string {
	head, _, _ := strings.Cut(s, sep)
	return head
}
