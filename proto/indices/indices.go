// Package indices represents the set of indices of an array job. A job spec stores the set as
// ranges with optional steps, such as "1-5,8,10-20:2".
//
// The syntax that Parse accepts is part of the meaning of stored jobs and must not change. Package
// server/jobspec parses user input.
package indices

import (
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"

	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// indexRange is the sequence first, first+step, ..., last.
type indexRange struct{ first, last, step int32 }

func (r indexRange) count() int { return int(r.last-r.first)/int(r.step) + 1 }

// Set is a set of array indices in ascending order.
type Set []indexRange

// First returns the indices 0 to n-1.
func First(n int32) Set {
	if n < 1 {
		return nil
	}
	return Set{{0, n - 1, 1}}
}

// From returns the set of the given numbers, which must be ascending.
func From(numbers []int32) (s Set) {
	for len(numbers) > 0 {
		run, step := 1, int32(1)
		if len(numbers) > 1 {
			step = numbers[1] - numbers[0]
		}
		for run < len(numbers) && numbers[run]-numbers[run-1] == step {
			run++
		}
		if run < 2 || run == 2 && step > 1 { // "1,5" is easier to read than "1-5:4"
			run, step = 1, 1
		}
		s = append(s, indexRange{numbers[0], numbers[run-1], step})
		numbers = numbers[run:]
	}
	return s
}

// Of returns the indices that an array spec requests.
func Of(a *pb.ArraySpec) Set {
	if a.GetIndices() != "" {
		if s, err := Parse(a.Indices); err == nil {
			return s
		}
	}
	return First(a.GetCount())
}

// Whole returns the index set that array jobs use to partition their work. For a rerun of some
// indices, the result is the index set of the original array. Otherwise it equals Of(a).
func Whole(a *pb.ArraySpec) Set {
	if a.GetWhole() != "" {
		if s, err := Parse(a.Whole); err == nil {
			return s
		}
	}
	return Of(a)
}

// Parse parses the stored form of a set: comma-separated numbers and ranges in ascending order.
func Parse(text string) (s Set, err error) {
	last, count := int32(-1), 0
	for part := range strings.SplitSeq(text, ",") {
		next, ok := parseRange(part)
		if !ok || next.first <= last {
			return nil, fmt.Errorf("invalid index range %.40q: use N, N-M or N-M:STEP (where M-N is a multiple of STEP), in ascending order and without overlap", part)
		}
		last = next.last
		if count += next.count(); count > limits.ArraySize {
			return nil, fmt.Errorf("there are more than %d indices", limits.ArraySize)
		}
		s = append(s, next)
	}
	return s, nil
}

// parseRange parses "8", "1-5" or "10-20:2". The end of a range must be reachable by whole steps.
func parseRange(text string) (s indexRange, ok bool) {
	head, step, stepped := strings.Cut(text, ":")
	first, last, ranged := strings.Cut(head, "-")
	s.step = 1
	if s.first, ok = parseIndex(first); !ok || stepped && !ranged {
		return s, false
	}
	s.last = s.first
	if ranged {
		if s.last, ok = parseIndex(last); !ok {
			return s, false
		}
	}
	if stepped {
		if s.step, ok = parseIndex(step); !ok {
			return s, false
		}
	}
	return s, s.step > 0 && s.last >= s.first && (s.last-s.first)%s.step == 0
}

func parseIndex(text string) (int32, bool) {
	n, err := strconv.ParseUint(text, 10, 31)
	return int32(n), err == nil && n <= limits.ArrayIndex
}

// Count returns the number of indices.
func (s Set) Count() (n int) {
	for _, part := range s {
		n += part.count()
	}
	return n
}

// Min returns the lowest index, or 0 if the set is empty.
func (s Set) Min() int32 {
	if len(s) == 0 {
		return 0
	}
	return s[0].first
}

// Max returns the highest index, or 0 if the set is empty.
func (s Set) Max() int32 {
	if len(s) == 0 {
		return 0
	}
	return s[len(s)-1].last
}

// All returns an iterator over the indices in ascending order.
func (s Set) All() iter.Seq[int32] {
	return func(yield func(int32) bool) {
		for _, part := range s {
			for i := range part.count() {
				if !yield(part.first + int32(i)*part.step) {
					return
				}
			}
		}
	}
}

// String returns the set in the form that Parse accepts.
func (s Set) String() string {
	parts := make([]string, len(s))
	for i, p := range s {
		switch {
		case p.first == p.last:
			parts[i] = strconv.Itoa(int(p.first))
		case p.step == 1:
			parts[i] = fmt.Sprintf("%d-%d", p.first, p.last)
		default:
			parts[i] = fmt.Sprintf("%d-%d:%d", p.first, p.last, p.step)
		}
	}
	return strings.Join(parts, ",")
}

// Text formats the set for a message, such as "3, 7, 10-12". After limit ranges, the remaining
// indices are only counted.
func (s Set) Text(limit int) string {
	numbers := slices.Collect(s.All())
	var parts []string
	for len(numbers) > 0 {
		if len(parts) == limit {
			return fmt.Sprintf("%s and %d more", strings.Join(parts, ", "), len(numbers))
		}
		run := 1
		for run < len(numbers) && numbers[run] == numbers[run-1]+1 {
			run++
		}
		parts = append(parts, Set{{numbers[0], numbers[run-1], 1}}.String())
		numbers = numbers[run:]
	}
	return strings.Join(parts, ", ")
}
