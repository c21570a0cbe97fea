package jobspec

import (
	"slices"
	"strconv"
	"strings"

	"llmos/proto/fault"
	"llmos/proto/indices"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// This file parses the size of an array job. The size is either a count or a Slurm-style list of
// indices with ranges and steps, optionally followed by a concurrency limit.

const (
	arraySyntaxHint     = "use a count such as 100 (indices 0 to 99), or an index list such as 3,7,10 or 1-5,8,10-20:2; append %%4 to run at most 4 array jobs at a time"
	maxQuotedArrayBytes = 40 // input longer than this is truncated in error messages
)

func quoteArrayText(text string) string {
	if len(text) > maxQuotedArrayBytes {
		text = text[:maxQuotedArrayBytes] + "..."
	}
	return strconv.Quote(text)
}

// ParseArray parses a count such as 100, or an index list such as 1-5,8,10-20:2 or [3, 7, 10]. A
// suffix such as %4 limits how many indices run at a time. After a range, a colon introduces the
// step. After a single number, a colon introduces the concurrency limit, as in 100:10.
func ParseArray(text string) (*pb.ArraySpec, error) {
	list, parallel, bounded := strings.Cut(strings.TrimSpace(text), "%")
	list, bracketed := strings.CutPrefix(strings.TrimSpace(list), "[")
	if bracketed {
		inner, rest, closed := strings.Cut(list, "]")
		rest, colon := strings.CutPrefix(strings.TrimSpace(rest), ":")
		if !closed || rest != "" && !colon || colon && bounded {
			return nil, invalidf("invalid array index list %s", quoteArrayText(text)).Hint(arraySyntaxHint)
		}
		if list = inner; colon {
			parallel, bounded = rest, true
		}
	}
	items := strings.Split(list, ",")
	end := len(items) - 1
	if head, limit, colon := strings.Cut(items[end], ":"); colon && !bounded && !strings.Contains(head, "-") {
		items[end], parallel, bounded = head, limit, true
	}
	a := &pb.ArraySpec{}
	if len(items) == 1 && !bracketed && !strings.Contains(items[0], "-") {
		n, err := strconv.ParseInt(strings.TrimSpace(items[0]), 10, 32)
		if err != nil {
			return nil, invalidf("invalid array size %s", quoteArrayText(text)).Hint(arraySyntaxHint)
		}
		a.Count = int32(n)
	} else if named, err := parseArrayIndices(items); err != nil {
		return nil, err
	} else {
		a.Indices = named
	}
	if !bounded {
		return a, nil
	}
	n, err := strconv.ParseUint(strings.TrimSpace(parallel), 10, 31)
	if err != nil {
		return nil, invalidf("invalid limit %s for concurrent array jobs", quoteArrayText(parallel)).Hint(arraySyntaxHint)
	}
	a.Parallel = int32(n)
	return a, nil
}

// parseArrayIndices parses indices and ranges in any order, and returns the canonical form for
// ArraySpec.Indices.
func parseArrayIndices(items []string) (string, error) {
	var numbers []int32
	for _, item := range items {
		first, last, step, err := parseIndexRange(strings.TrimSpace(item))
		if err != nil {
			return "", err
		}
		if n := len(numbers) + (last-first)/step + 1; n > limits.ArraySize {
			return "", invalidf("index range %s brings the array to %d jobs; the limit is %d", quoteArrayText(item), n, limits.ArraySize).
				Hint("submit several arrays, such as 0-%d and %d-%d", limits.ArraySize-1, limits.ArraySize, 2*limits.ArraySize-1)
		}
		for n := first; n <= last; n += step {
			numbers = append(numbers, int32(n))
		}
	}
	if len(numbers) == 0 {
		return "", invalidf("the array index list is empty").Hint(arraySyntaxHint)
	}
	slices.Sort(numbers)
	for i, n := range numbers {
		if i > 0 && n == numbers[i-1] {
			return "", invalidf("array index %d is listed twice", n).Hint("list each index once")
		}
	}
	return indices.From(numbers).String(), nil
}

// parseIndexRange parses an index or a range with an optional step: 8, 1-5 or 10-20:2.
func parseIndexRange(text string) (first, last, step int, err error) {
	head, stepText, stepped := strings.Cut(text, ":")
	from, to, ranged := strings.Cut(head, "-")
	if first, err = parseArrayIndex(from, text); err != nil {
		return 0, 0, 0, err
	}
	if last, step = first, 1; ranged {
		if last, err = parseArrayIndex(to, text); err != nil {
			return 0, 0, 0, err
		}
	}
	if stepped {
		if !ranged {
			return 0, 0, 0, invalidf("array index %s has a step but no range", quoteArrayText(text)).
				Hint("use a range with a step, such as %d-%d:2; to run at most 2 array jobs at a time, append %%2 to the list", first, first+10)
		}
		if step, err = parseArrayIndex(stepText, text); err != nil {
			return 0, 0, 0, err
		}
	}
	switch {
	case step == 0:
		return 0, 0, 0, invalidf("index range %s has a step of 0", quoteArrayText(text)).Hint("use a step of 1 or more, such as 0-10:2")
	case last < first:
		return 0, 0, 0, invalidf("index range %s ends before it starts", quoteArrayText(text)).Hint("use %d-%d", last, first)
	}
	return first, last, step, nil
}

func parseArrayIndex(text, within string) (int, error) {
	n, err := strconv.ParseUint(strings.TrimSpace(text), 10, 63)
	switch {
	case err != nil && strings.TrimSpace(within) == "":
		return 0, invalidf("the array index list has an empty entry").Hint(arraySyntaxHint)
	case err != nil:
		return 0, invalidf("invalid array index %s", quoteArrayText(within)).Hint("use non-negative integers, such as 3,7,10 or 1-5")
	case n > limits.ArrayIndex:
		return 0, invalidf("array index %d is too large", n).Hint("the maximum index is %d", limits.ArrayIndex)
	}
	return int(n), nil
}

// NormalizeArray converts a.Indices to canonical form and fills in a.Count.
// Invalid indices are left unchanged for Validate to report.
func NormalizeArray(a *pb.ArraySpec) {
	if a.GetIndices() == "" {
		return
	}
	named, err := parseArrayIndices(strings.Split(a.Indices, ","))
	if err != nil {
		return
	}
	if a.Indices = named; a.Count == 0 {
		a.Count = int32(indices.Of(a).Count())
	}
}

// validateArray returns the errors in a. A nil array is valid.
func validateArray(a *pb.ArraySpec) (errs []*fault.Error) {
	if a == nil {
		return nil
	}
	if a.Parallel < 0 {
		errs = append(errs, invalidf("invalid limit %d for concurrent array jobs: must not be negative", a.Parallel).Hint("omit the field for no limit").At("array.parallel", 0))
	}
	if _, err := indices.Parse(a.Whole); a.Whole != "" && err != nil {
		errs = append(errs, invalidf("invalid index list in array.whole: %w", err).Hint("omit array.whole").At("array.whole", 0))
	}
	if a.Indices == "" {
		if a.Count < 1 || a.Count > limits.ArraySize {
			errs = append(errs, invalidf("array size %d is out of range", a.Count).
				Hint("use a number from 1 to %d; to run only index 5, use 5-5", limits.ArraySize).At("array.count", 0))
		}
		return errs
	}
	if _, err := parseArrayIndices(strings.Split(a.Indices, ",")); err != nil {
		return append(errs, fault.From(err).At("array.indices", 0))
	}
	if n := indices.Of(a).Count(); a.Count != 0 && int(a.Count) != n {
		errs = append(errs, invalidf("the array count is %d, but the number of listed indices is %d", a.Count, n).Hint("omit count").At("array.count", 0))
	}
	return errs
}
