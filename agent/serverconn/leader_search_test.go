package serverconn

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// TestLeaderSearchFollowsRedirectsAndSkipsUnreachableServers replays the servers' responses. In answers, "-"
// is an unreachable server, "?" is a server that knows no leader, and any other word is the leader
// that the server names. In want, parentheses list the servers reported as unreachable.
func TestLeaderSearchFollowsRedirectsAndSkipsUnreachableServers(t *testing.T) {
	for _, c := range []struct{ what, candidates, answers, want string }{
		{"nobody knows a leader", "a b c", "? ? ?", "a b c"},
		{"the second names it", "a b c", "? c", "a b c"},
		{"the leader is lost, and the next to be asked waits for another", "a b c", "- c", "a b(a) c(a)"},
		{"that one answers without a leader", "a b c", "- ? ?", "a b(a) c"},
		{"two are lost", "a b c", "- - ?", "a b(a) c(a b)"},
		{"a lost one is named", "a b c", "- a ?", "a b(a) c"},
		{"they name each other", "a b", "b a b a b ?", "a b a b a b"},
		{"none is known", "", "", ""},
	} {
		r, answers, got := NewLeaderSearch(strings.Fields(c.candidates)), strings.Fields(c.answers), []string(nil)
		for addr, unreachable, ok := r.Next(); ok; addr, unreachable, ok = r.Next() {
			if len(unreachable) > 0 {
				addr = fmt.Sprintf("%s(%s)", addr, strings.Join(unreachable, " "))
			}
			if got = append(got, addr); len(got) > len(answers) {
				break // This server accepts the session.
			}
			err := errors.New("connection refused")
			if message := answers[len(got)-1]; message != "-" {
				named := fault.New(pb.ErrorKind_ERROR_KIND_NOT_LEADER, "it does not lead")
				named.Fault.LeaderAddr = strings.Trim(message, "?")
				err = named
			}
			r.RecordFailure(addr[:1], err)
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s: the leader search tried the servers %q, want %q", c.what, strings.Join(got, " "), c.want)
		}
	}
}
