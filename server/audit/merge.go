package audit

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	pb "llmos/proto/llmos/v1"
)

// This file merges the audit logs of all servers and detects where the logs differ.

// ServerReply is one server's reply to a query.
type ServerReply struct {
	Server            string // server ID
	Result            QueryResult
	Lost              uint64
	UnreachableReason string // set if the server did not reply
}

// changeID identifies a change by Raft index and position within the entry.
type changeID struct {
	index uint64
	part  int
}

func (c changeID) compare(o changeID) int {
	return cmp.Or(cmp.Compare(c.index, o.index), cmp.Compare(c.part, o.part))
}

const maxListedChanges = 5 // differing changes listed in one message

// mergeReplies returns the latest limit lines of all replies, oldest first and with each change
// once. It also returns the status of each server's log, and whether older lines were omitted.
func mergeReplies(replies []ServerReply, limit int) (lines [][]byte, servers []*pb.AuditStanding, more bool) {
	all := map[changeID]map[string]string{} // text of each change, by server
	var found []timedLine
	for _, r := range replies {
		more = more || r.Result.More
		for _, f := range r.Result.Changes {
			c := changeID{f.Line.Index, f.Line.Part}
			if all[c] == nil {
				all[c] = map[string]string{}
			}
			all[c][r.Server] = string(stripPrevHash(f.Text))
		}
		for _, f := range r.Result.Calls {
			found = append(found, timedLine{f.Line.TimeMS(), f.Text, f.Line.AuthFailure != ""})
		}
	}
	differ := map[string][]changeID{}
	order := slices.SortedFunc(maps.Keys(all), changeID.compare)
	times := changeTimes(replies)
	latest := int64(0) // keeps changes in Raft order even if leaders' clocks differ
	for _, c := range order {
		text, dissenters := majorityLine(c, all[c], replies)
		for _, server := range dissenters {
			differ[server] = append(differ[server], c)
		}
		latest = max(latest, times[c])
		found = append(found, timedLine{ms: latest, text: []byte(text)})
	}
	slices.SortStableFunc(found, func(a, b timedLine) int { return cmp.Compare(a.ms, b.ms) })
	if len(found) > limit {
		found, more = keepLatest(found, limit), true
	}
	for _, f := range found {
		lines = append(lines, append(slices.Clone(stripPrevHash(f.text)), '}'))
	}
	for _, r := range replies {
		servers = append(servers, serverAuditStatus(r, differ[r.Server]))
	}
	return lines, servers, more
}

type timedLine struct {
	ms            int64
	text          []byte
	isAuthFailure bool
}

// keepLatest returns the latest limit lines. Authentication failures take at most half of the result
// if there are enough other lines, because anyone who can reach a server can cause them.
func keepLatest(lines []timedLine, limit int) (kept []timedLine) {
	others := 0
	for _, l := range lines {
		if !l.isAuthFailure {
			others++
		}
	}
	failuresLeft := max(limit/2, limit-others)
	for _, l := range slices.Backward(lines) {
		if l.isAuthFailure {
			failuresLeft--
		}
		if len(kept) < limit && (!l.isAuthFailure || failuresLeft >= 0) {
			kept = append(kept, l)
		}
	}
	slices.Reverse(kept)
	return kept
}

func changeTimes(replies []ServerReply) map[changeID]int64 {
	times := map[changeID]int64{}
	for _, r := range replies {
		for _, f := range r.Result.Changes {
			c := changeID{f.Line.Index, f.Line.Part}
			times[c] = max(times[c], f.Line.TimeMS())
		}
	}
	return times
}

// majorityLine returns the text that most servers recorded for change c. dissenters are the servers
// that have a different text, or that lack the line although their log covers the index. After a
// tie, all servers are dissenters, because the correct text is unknown.
func majorityLine(c changeID, texts map[string]string, replies []ServerReply) (text string, dissenters []string) {
	votes := map[string]int{}
	var expected []string
	for _, r := range replies {
		if _, has := texts[r.Server]; has || r.coversIndex(c.index) {
			votes[texts[r.Server]]++
			expected = append(expected, r.Server)
		}
	}
	if len(votes) == 1 {
		return texts[expected[0]], nil
	}
	topVotes, tie := 0, false
	for _, t := range slices.Sorted(maps.Keys(votes)) {
		switch n := votes[t]; {
		case n > topVotes:
			text, topVotes, tie = t, n, false
		case n == topVotes:
			tie, text = true, max(text, t) // prefer a line to a missing line
		}
	}
	for _, server := range expected {
		if tie || texts[server] != text {
			dissenters = append(dissenters, server)
		}
	}
	if text == "" { // most servers lack the line; show it anyway
		text = slices.Max(slices.Collect(maps.Values(texts)))
	}
	return text, dissenters
}

// coversIndex reports whether the reply should contain every matching change at index.
func (r ServerReply) coversIndex(index uint64) bool {
	missing := func(g Gap) bool { return g.From <= index && index <= g.To }
	return r.UnreachableReason == "" && r.Result.First <= index && index <= r.Result.Last && !slices.ContainsFunc(r.Result.Gaps, missing)
}

func serverAuditStatus(r ServerReply, differ []changeID) *pb.AuditStanding {
	s := &pb.AuditStanding{Server: r.Server, Unreached: r.UnreachableReason, FirstIndex: r.Result.First, LastIndex: r.Result.Last, Lost: r.Lost, Differs: r.Result.IntegrityErrors}
	for _, g := range r.Result.Gaps {
		s.Missing = append(s.Missing, &pb.AuditGap{From: g.From, To: g.To, Why: g.Reason})
	}
	if len(differ) == 0 {
		return s
	}
	text := "the entries for these changes differ between servers or are missing on a server:"
	for i, c := range differ {
		if i == maxListedChanges {
			text += fmt.Sprintf(" and %d more", len(differ)-i)
			break
		}
		text += fmt.Sprintf(" %d", c.index)
	}
	s.Differs = append(s.Differs, text)
	return s
}
