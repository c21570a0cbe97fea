package slurm

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"llmos/proto/fault"
)

// Limits on the expansion of one host list.
const (
	maxHosts         = 1 << 16
	maxHostNameBytes = 255 // also limits the depth of the recursion
	// MaxExpandedBytes limits the total length of the names.
	MaxExpandedBytes = 4 << 20
)

// ErrListTooLarge means that the expansion of a list exceeds a limit.
var ErrListTooLarge = errors.New("the list is too large")

var errNameTooLong = fmt.Errorf("%w: a name or range is longer than %d bytes; separate the names with commas", ErrListTooLarge, maxHostNameBytes)

// ExpandHosts returns the names of a host list such as gpu[08-10,12],login, in order.
func ExpandHosts(list string) ([]string, error) {
	var e expansion
	depth, start := 0, 0
	for i, c := range list + "," {
		switch {
		case c == '[':
			depth++
		case c == ']':
			depth--
		case depth == 0 && strings.ContainsRune(", \t\n", c):
			if i > start {
				if err := e.expand("", list[start:i]); err != nil {
					return nil, fmt.Errorf("invalid host list %s: %w", fault.Quoted(list), err)
				}
			}
			start = i + 1
		}
	}
	if depth != 0 {
		return nil, fmt.Errorf("invalid host list %s: the brackets do not match", fault.Quoted(list))
	}
	return e.hosts, nil
}

// expansion collects the names of a host list.
type expansion struct {
	hosts []string
	bytes int
}

func (e *expansion) add(name string) error {
	const fix = "use smaller ranges"
	e.bytes += len(name)
	switch {
	case len(e.hosts) == maxHosts:
		return fmt.Errorf("%w: it has more than %d names; %s", ErrListTooLarge, maxHosts, fix)
	case e.bytes > MaxExpandedBytes:
		return fmt.Errorf("%w: its names total more than %d MiB; %s", ErrListTooLarge, MaxExpandedBytes>>20, fix)
	}
	e.hosts = append(e.hosts, name)
	return nil
}

// expand adds the names that start with prefix and continue as pattern describes.
func (e *expansion) expand(prefix, pattern string) error {
	before, rest, found := strings.Cut(pattern, "[")
	if len(prefix)+len(before) > maxHostNameBytes {
		return errNameTooLong
	}
	if !found {
		return e.add(prefix + pattern)
	}
	ranges, after, _ := strings.Cut(rest, "]")
	for r := range strings.SplitSeq(ranges, ",") {
		if len(r) > maxHostNameBytes {
			return errNameTooLong
		}
		from, to, isRange := strings.Cut(r, "-")
		if !isRange {
			to = from
		}
		first, err1 := strconv.ParseUint(from, 10, 63)
		last, err2 := strconv.ParseUint(to, 10, 63)
		if err1 != nil || err2 != nil || last < first {
			return fmt.Errorf("%q is not a number or an ascending range", r)
		}
		for n := first; n <= last; n++ {
			if err := e.expand(fmt.Sprintf("%s%s%0*d", prefix, before, len(from), n), after); err != nil {
				return err
			}
		}
	}
	return nil
}

// splitHost separates the digits at the end of a name. An IP address has no such suffix, because
// programs that parse host lists do not expect ranges in addresses.
func splitHost(host string) (prefix, digits string) {
	const maxDigits = 18
	prefix = strings.TrimRight(host, "0123456789")
	if strings.Trim(host, "0123456789.") == "" || strings.Contains(host, ":") || len(host)-len(prefix) > maxDigits {
		return host, ""
	}
	return prefix, host[len(prefix):]
}

// FoldHosts is the inverse of ExpandHosts. It keeps the order of the names.
func FoldHosts(hosts []string) string {
	var parts []string
	for len(hosts) > 0 {
		prefix, digits := splitHost(hosts[0])
		numbers := []string{digits}
		for _, host := range hosts[1:] {
			p, d := splitHost(host)
			if digits == "" || d == "" || p != prefix {
				break
			}
			numbers = append(numbers, d)
		}
		if len(numbers) == 1 {
			parts = append(parts, hosts[0])
		} else {
			parts = append(parts, prefix+"["+FoldNumbers(numbers)+"]")
		}
		hosts = hosts[len(numbers):]
	}
	return strings.Join(parts, ",")
}

// FoldNumbers joins decimal numbers with commas, and replaces consecutive numbers with ranges.
func FoldNumbers(numbers []string) string {
	var ranges []string
	for len(numbers) > 0 {
		first, _ := strconv.Atoi(numbers[0])
		n := 1
		for n < len(numbers) && numbers[n] == fmt.Sprintf("%0*d", len(numbers[0]), first+n) {
			n++
		}
		if n == 1 {
			ranges = append(ranges, numbers[0])
		} else {
			ranges = append(ranges, numbers[0]+"-"+numbers[n-1])
		}
		numbers = numbers[n:]
	}
	return strings.Join(ranges, ",")
}

// foldCounts formats a count for each node as Slurm does, such as 2(x3),1.
func foldCounts(counts []int) string {
	var parts []string
	for len(counts) > 0 {
		n := 1
		for n < len(counts) && counts[n] == counts[0] {
			n++
		}
		part := strconv.Itoa(counts[0])
		if n > 1 {
			part += fmt.Sprintf("(x%d)", n)
		}
		parts, counts = append(parts, part), counts[n:]
	}
	return strings.Join(parts, ",")
}
