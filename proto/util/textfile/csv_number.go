package textfile

import (
	"strconv"
	"strings"

	"llmos/proto/util/lazyregexp"
)

var (
	// groupedNumberPattern matches a number with thousands separators.
	groupedNumberPattern = lazyregexp.New(`^[+-]?[0-9]{1,3}(?:[ \x{a0}\x{202f}\x{2009}'’.,][0-9]{3})+(?:[.,][0-9]+)?$`)
	// singleSeparatorPattern matches a number with exactly one period or comma.
	singleSeparatorPattern = lazyregexp.New(`^[+-]?([0-9]*)([.,])([0-9]*)([eE][+-]?[0-9]+)?$`)
)

// thousandsSeparators lists the characters that can only be thousands separators.
const thousandsSeparators = " \u00a0\u202f\u2009'’"

// detectDecimalSeparator returns the decimal separator of an unambiguous number. It returns 0 if
// text does not reveal the separator.
func detectDecimalSeparator(text string) byte {
	if m := singleSeparatorPattern().FindStringSubmatch(text); m != nil && !isAmbiguousSeparator(m) {
		return m[2][0]
	}
	if i := decimalSeparatorIndex(text); i >= 0 && groupedNumberPattern().MatchString(text) {
		return text[i]
	}
	return 0
}

// isAmbiguousSeparator reports whether the separator in a match of singleSeparatorPattern could be
// either a thousands or a decimal separator. For example, 1.234 is ambiguous, but 0.234 and
// 1234.567 are not.
func isAmbiguousSeparator(single []string) bool {
	before, after, exponent := single[1], single[3], single[4]
	return len(after) == 3 && len(before) >= 1 && len(before) <= 3 && before[0] != '0' && exponent == ""
}

// decimalSeparatorIndex returns the index of the decimal separator in a grouped number such as
// "1.234,5" or "1 234,5". It returns -1 if there is no fraction, as in "1.234.567".
func decimalSeparatorIndex(text string) int {
	first, last := strings.IndexAny(text, ".,"), strings.LastIndexAny(text, ".,")
	if last < 0 || text[first] == text[last] && !strings.ContainsAny(text, thousandsSeparators) {
		return -1
	}
	return last
}

// NormalizeNumber converts a number from the current row to the form that strconv parses. Text that
// is not a number is returned unchanged. An ambiguous number such as "1,234" is an error, unless
// other numbers in the file reveal the decimal separator.
func (r *CSVReader) NormalizeNumber(text string) (string, error) {
	points := r.decimal == '.' || r.decimal == 0 && r.comma // with comma-separated fields, assume that 5.000 means 5
	if !strings.ContainsAny(text, thousandsSeparators+",") && (points && strings.Count(text, ".") <= 1 || !strings.Contains(text, ".")) {
		return text, nil
	}
	if m := singleSeparatorPattern().FindStringSubmatch(text); m != nil {
		asFraction := strings.Replace(text, ",", ".", 1)
		switch {
		case !isAmbiguousSeparator(m), m[2][0] == r.decimal:
			return asFraction, nil
		case r.decimal == 0, r.decimal == mixedDecimal:
			small, _ := strconv.ParseFloat(asFraction, 64) // the pattern guarantees a valid number
			return "", invalidLineError(r.line, "the number %s is ambiguous: it could mean %s or %v", text, m[1]+m[3], small).Hint("write the number without a thousands separator")
		}
		return strings.Replace(text, m[2], "", 1), nil
	}
	if !groupedNumberPattern().MatchString(text) {
		return text, nil
	}
	if i := decimalSeparatorIndex(text); i >= 0 {
		return separatorRemover.Replace(text[:i]) + "." + text[i+1:], nil
	}
	return separatorRemover.Replace(text), nil
}

var separatorRemover = strings.NewReplacer(" ", "", "\u00a0", "", "\u202f", "", "\u2009", "", "'", "", "’", "", ".", "", ",", "")
