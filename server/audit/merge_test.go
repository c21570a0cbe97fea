package audit

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// newServerReply builds a server's reply with one line per word. "7" is the change at index 7, "7x"
// is the same change with different text, and a word without a number is a call. The timestamp of a
// change is its index in seconds.
func newServerReply(server string, first, last uint64, words ...string) ServerReply {
	r := ServerReply{Server: server, Result: QueryResult{First: first, Last: last}}
	for i, word := range words {
		l := Line{Time: fmt.Sprintf("1970-01-01T00:00:%02d.000Z", i), Actor: word}
		if _, err := fmt.Sscan(strings.Trim(word, "x"), &l.Index); err == nil {
			l.Time = fmt.Sprintf("1970-01-01T00:00:%02d.000Z", l.Index)
		}
		l.PrevHash = server
		text, err := json.Marshal(l)
		if err != nil {
			panic(err)
		}
		if l.Index > 0 {
			r.Result.Changes = append(r.Result.Changes, ParsedLine{Text: text, Line: l})
		} else {
			r.Result.Calls = append(r.Result.Calls, ParsedLine{Text: text, Line: l})
		}
	}
	return r
}

func TestMergingServersAuditLogsReportsMismatches(t *testing.T) {
	gap := newServerReply("s-2", 0, 9, "8", "9")
	gap.Result.Gaps = []Gap{{From: 1, To: 7}}
	gone := ServerReply{Server: "s-3", UnreachableReason: "it is off"}
	for _, c := range []struct {
		name    string
		replies []ServerReply
		want    string // the expected merged lines
		differ  string // the servers whose lines are expected to differ
	}{
		{"the same, and a call of each", []ServerReply{newServerReply("s-1", 0, 9, "exec", "7", "9"), newServerReply("s-2", 0, 9, "login", "7", "9")}, "exec login 7 9", ""},
		{"one was changed", []ServerReply{newServerReply("s-1", 0, 9, "7", "9"), newServerReply("s-2", 0, 9, "7x", "9"), newServerReply("s-3", 0, 9, "7", "9")}, "7 9", "s-2"},
		{"one lacks a line", []ServerReply{newServerReply("s-1", 0, 9, "7", "9"), newServerReply("s-2", 0, 9, "9"), newServerReply("s-3", 0, 9, "7", "9")}, "7 9", "s-2"},
		{"one has a line too many", []ServerReply{newServerReply("s-1", 0, 9, "9"), newServerReply("s-2", 0, 9, "7", "9"), newServerReply("s-3", 0, 9, "9")}, "7 9", "s-2"},
		{"nobody can say who is right", []ServerReply{newServerReply("s-1", 0, 9, "7"), newServerReply("s-2", 0, 9, "7x")}, "7x", "s-1 s-2"},
		{"one is behind", []ServerReply{newServerReply("s-1", 0, 7, "7"), newServerReply("s-2", 0, 9, "7", "9")}, "7 9", ""},
		{"one has dropped old files", []ServerReply{newServerReply("s-1", 8, 9, "9"), newServerReply("s-2", 0, 9, "7", "9")}, "7 9", ""},
		{"one got a snapshot", []ServerReply{newServerReply("s-1", 0, 9, "7", "8", "9"), gap}, "7 8 9", ""},
		{"one is off", []ServerReply{newServerReply("s-1", 0, 9, "7"), gone}, "7", ""},
		{"too many", []ServerReply{newServerReply("s-1", 0, 9, "1", "2", "3", "4", "5", "6")}, "3 4 5 6", ""},
	} {
		lines, servers, more := mergeReplies(c.replies, 4)
		var got, differ []string
		for _, text := range lines {
			var l Line
			if err := json.Unmarshal(text, &l); err != nil || l.PrevHash != "" {
				t.Errorf("%s: mergeReplies() returned line %s (decode error %v), want valid JSON without a previous hash", c.name, text, err)
			}
			got = append(got, l.Actor)
		}
		for _, s := range servers {
			if len(s.Differs) > 0 {
				differ = append(differ, s.Server)
			}
		}
		if strings.Join(got, " ") != c.want || strings.Join(differ, " ") != c.differ || more != (c.name == "too many") {
			t.Errorf("%s: mergeReplies() returned lines %q, differing servers %q and more = %v, want lines %q and differing servers %q", c.name, got, differ, more, c.want, c.differ)
		}
		if i := slices.IndexFunc(servers, func(s *pb.AuditStanding) bool { return s.Unreached != "" }); (i >= 0) != (c.name == "one is off") {
			t.Errorf("%s: mergeReplies() returned servers %v, want Unreached set only for an unreachable server", c.name, servers)
		}
	}
}
