package main

import (
	"cmp"
	"encoding/csv"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"time"
)

// request is a trace record plus synthetic information about the prefix that the prompt shares with
// other prompts.
type request struct {
	at             float64 // arrival time, in seconds since the start of the trace
	prompt, answer int     // lengths in tokens
	template       uint64  // ID of the template that starts the prompt; 0 means none
	templateBlocks int     // length of the template in blocks
	text           uint64  // ID of the conversation, whose text follows the template
	turn           int     // zero-based position in the conversation
	history        int     // tokens of the previous turn's prompt and answer
}

// traceRecord is one row of the trace.
type traceRecord struct {
	at             float64
	prompt, answer int
}

// readTrace reads a CSV file with the columns TIMESTAMP, ContextTokens and GeneratedTokens.
func readTrace(file string) ([]traceRecord, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	rows, err := csv.NewReader(f).ReadAll()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	var out []traceRecord
	var first time.Time
	for i, row := range rows[min(1, len(rows)):] {
		at, err := time.Parse("2006-01-02 15:04:05.9999999", row[0])
		prompt, err2 := strconv.Atoi(row[1])
		answer, err3 := strconv.Atoi(row[2])
		if err != nil || err2 != nil || err3 != nil || prompt < 1 || answer < 0 {
			return nil, fmt.Errorf("%s, line %d: %q is no time, tokens, tokens", file, i+2, row)
		}
		if i == 0 {
			first = at
		}
		out = append(out, traceRecord{at: at.Sub(first).Seconds(), prompt: prompt, answer: max(answer, 1)})
	}
	if len(out) == 0 {
		return nil, fmt.Errorf("%s: no requests", file)
	}
	return out, nil
}

// prefixSharing configures the synthetic shared prefixes. The trace contains only the lengths of
// prompts.
type prefixSharing struct {
	name      string
	turns     float64 // fraction of requests that continue an earlier request, if the lengths allow
	templates float64 // fraction of the other requests that start with a template shared by prompts of similar length
}

// The gap between two turns is log-normal. The parameters are fitted to 19,957 pairs from Alibaba's
// public trace A (qwen-bailian-usagetraces-anon), in which 46% of the requests continue an earlier
// request.
const (
	gapMu, gapSigma        = 4.82, 1.25 // in ln(seconds)
	measuredFollowUpRate   = 0.46
	templateShare          = 0.6 // fraction of a prompt that the template covers
	previousTurnCandidates = 64  // earlier requests considered as the previous turn
)

// buildConversations converts trace records to requests with synthetic shared prefixes. A follow-up
// request starts with the prompt and response of the previous turn, so the follow-up's prompt must
// be longer than both together. The follow-up arrives after a realistic gap.
func buildConversations(lines []traceRecord, s prefixSharing, seed uint64) []request {
	rng := rand.New(rand.NewPCG(seed, 1))
	out := make([]request, len(lines))
	taken := make([]bool, len(lines))
	for i, l := range lines {
		r := request{at: l.at, prompt: l.prompt, answer: l.answer, text: rng.Uint64() | 1}
		if before := previousTurn(lines, taken, i, s, rng); before >= 0 {
			taken[before] = true
			b := &out[before]
			r.text, r.template, r.templateBlocks, r.turn = b.text, b.template, b.templateBlocks, b.turn+1
			r.history = b.prompt + b.answer
		} else if rng.Float64() < s.templates {
			length := l.prompt / 100
			r.template, r.templateBlocks = uint64(length+1)<<1, int(templateShare*float64(length*100))/blockTokens
		}
		out[i] = r
	}
	return out
}

// previousTurn returns the index of the request that request i continues, or -1. It draws a random
// gap, considers the requests that arrived about that long before, and picks the longest request
// that fits within the new prompt.
func previousTurn(lines []traceRecord, taken []bool, i int, s prefixSharing, rng *rand.Rand) int {
	wants, gap := rng.Float64() < s.turns, math.Exp(gapMu+gapSigma*rng.NormFloat64())
	if !wants || gap > lines[i].at {
		return -1
	}
	middle, _ := slices.BinarySearchFunc(lines[:i], lines[i].at-gap, func(l traceRecord, at float64) int {
		if l.at < at {
			return -1
		}
		return 1
	})
	best, longest := -1, 0
	for j := max(0, middle-previousTurnCandidates/2); j < min(i, middle+previousTurnCandidates/2); j++ {
		if all := lines[j].prompt + lines[j].answer; !taken[j] && all < lines[i].prompt && all > longest {
			best, longest = j, all
		}
	}
	return best
}

// overlayTraces merges n copies of the trace to simulate n times as many users. Each copy has
// separate conversations and is shifted by up to a minute in either direction. Requests shifted
// outside the time range of the trace are dropped.
func overlayTraces(lines []traceRecord, n int, s prefixSharing, seed uint64) []request {
	var all []request
	end := lines[len(lines)-1].at
	for c := range n {
		shift := 0.0
		if c > 0 {
			shift = 120*float64(mix(seed, uint64(c))>>11)/(1<<53) - 60
		}
		for _, r := range buildConversations(lines, s, seed+uint64(c)*1000) {
			if r.at += shift; r.at >= 0 && r.at <= end {
				all = append(all, r)
			}
		}
	}
	sortByTime(all)
	return all
}

func sortByTime(all []request) {
	slices.SortStableFunc(all, func(a, b request) int { return cmp.Compare(a.at, b.at) })
}

// reusableFraction returns the fraction of prompt tokens that an unbounded cache would serve.
func reusableFraction(requests []request) float64 {
	c := newCache(1 << 60)
	there, all := 0, 0
	for i := range requests {
		f := &routedRequest{request: &requests[i]}
		c.reserve(f)
		c.markComputed(f, (f.prompt+f.answer)/blockTokens)
		c.release(f)
		there, all = there+f.cached, all+f.prompt
	}
	return float64(there) / float64(all)
}

// mix hashes a and b with the SplitMix64 finalizer.
func mix(a, b uint64) uint64 {
	z := a + (b+1)*0x9e3779b97f4a7c15
	z = (z ^ z>>30) * 0xbf58476d1ce4e5b9
	z = (z ^ z>>27) * 0x94d049bb133111eb
	return z ^ z>>31
}
