package slurm

import (
	"fmt"
	"strconv"
	"strings"
)

// maxHosts limits the names that a host list expands to.
const maxHosts = 1 << 16

// ExpandHosts returns the names of a host list such as gpu[08-10,12],login, in order.
func ExpandHosts(list string) (hosts []string, err error) {
	depth, start := 0, 0
	for i, c := range list + "," {
		switch {
		case c == '[':
			depth++
		case c == ']':
			depth--
		case depth == 0 && strings.ContainsRune(", \t\n", c):
			if i > start {
				if hosts, err = appendExpanded(hosts, "", list[start:i]); err != nil {
					return nil, fmt.Errorf("invalid host list %q: %w", list, err)
				}
			}
			start = i + 1
		}
	}
	if depth != 0 {
		return nil, fmt.Errorf("invalid host list %q: the brackets do not match", list)
	}
	return hosts, nil
}

// appendExpanded appends the names that start with prefix and continue as pattern describes.
func appendExpanded(hosts []string, prefix, pattern string) (_ []string, err error) {
	before, rest, found := strings.Cut(pattern, "[")
	if !found {
		if len(hosts) == maxHosts {
			return nil, fmt.Errorf("it has more than %d names", maxHosts)
		}
		return append(hosts, prefix+pattern), nil
	}
	ranges, after, _ := strings.Cut(rest, "]")
	for r := range strings.SplitSeq(ranges, ",") {
		from, to, isRange := strings.Cut(r, "-")
		if !isRange {
			to = from
		}
		first, err1 := strconv.ParseUint(from, 10, 63)
		last, err2 := strconv.ParseUint(to, 10, 63)
		if err1 != nil || err2 != nil || last < first {
			return nil, fmt.Errorf("%q is not a number or an ascending range", r)
		}
		for n := first; n <= last; n++ {
			if hosts, err = appendExpanded(hosts, fmt.Sprintf("%s%s%0*d", prefix, before, len(from), n), after); err != nil {
				return nil, err
			}
		}
	}
	return hosts, nil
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
