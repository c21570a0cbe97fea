package jobspec

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"llmos/proto/fault"
)

// Each xxxReader method returns a function for a fieldRule. The function decodes a node into the
// given variable or records an error.

func (d *decoder) addTypeError(n *yamlNode, field, want string) *fault.Error {
	return d.addErrorf(field, n.line, "must be %s, not %s", want, n.kind)
}

func (d *decoder) stringReader(into *string) func(*yamlNode, string) {
	return func(n *yamlNode, field string) {
		switch n.kind {
		case kindString:
			*into = n.text
		case kindNumber, kindBool:
			d.addTypeError(n, field, "a string").Hint("put the value in quotes: %q", n.text)
		default:
			d.addTypeError(n, field, "a string")
		}
	}
}

// scalarReader decodes a string, number or boolean as its literal text.
func (d *decoder) scalarReader(into *string) func(*yamlNode, string) {
	return func(n *yamlNode, field string) {
		if n.kind != kindString && n.kind != kindNumber && n.kind != kindBool {
			d.addTypeError(n, field, "a string")
			return
		}
		*into = n.text
	}
}

// intReader decodes an integer. It also accepts a quoted integer, which templating tools often
// produce.
func (d *decoder) intReader(into *int32) func(*yamlNode, string) {
	return func(n *yamlNode, field string) {
		if _, err := strconv.Atoi(n.text); n.kind != kindNumber && (n.kind != kindString || err != nil) {
			d.addTypeError(n, field, "an integer")
			return
		}
		v, err := strconv.ParseInt(n.text, 10, 32)
		if err != nil {
			d.addErrorf(field, n.line, "%s is not an integer, or is out of range", n.text).Hint("use decimal digits only, such as 4")
			return
		}
		*into = int32(v)
	}
}

// quantityReader decodes a string or number, such as 4Gi or 10m, by passing its literal text to
// parse.
func (d *decoder) quantityReader(into *int64, parse func(string) (int64, error)) func(*yamlNode, string) {
	return func(n *yamlNode, field string) {
		if n.kind != kindString && n.kind != kindNumber {
			d.addTypeError(n, field, "a number, with a unit if the field requires one")
			return
		}
		v, err := parse(n.text)
		if err != nil {
			d.addParseError(n, field, err)
			return
		}
		*into = v
	}
}

// stringListReader decodes a list of scalars as their literal text.
func (d *decoder) stringListReader(into *[]string) func(*yamlNode, string) {
	return func(n *yamlNode, field string) {
		if n.kind != kindList {
			d.addTypeError(n, field, "a list, such as [a, b]")
			return
		}
		values := make([]string, len(n.items))
		for i, item := range n.items {
			at := fmt.Sprintf("%s[%d]", field, i)
			d.lines[at] = item.line
			d.scalarReader(&values[i])(item, at)
		}
		*into = values
	}
}

// stringMapReader decodes a mapping of scalars as their literal text.
func (d *decoder) stringMapReader(into *map[string]string) func(*yamlNode, string) {
	return func(n *yamlNode, field string) {
		if n.kind != kindMapping {
			d.addTypeError(n, field, "a mapping, such as {NAME: value}")
			return
		}
		values := make(map[string]string, len(n.fields))
		for _, e := range n.fields {
			at := field + "." + e.key
			d.lines[at] = e.line
			if e.value.kind == kindNull {
				d.addErrorf(at, e.line, "the value is missing").Hint(`use "" for an empty value`)
				continue
			}
			var v string
			d.scalarReader(&v)(e.value, at)
			values[e.key] = v
		}
		*into = values
	}
}

func (d *decoder) boolReader(into *bool) func(*yamlNode, string) {
	return func(n *yamlNode, field string) {
		if n.kind != kindBool {
			d.addTypeError(n, field, "true or false")
			return
		}
		*into = n.text == "true" || n.text == "True" || n.text == "TRUE"
	}
}

// enumReader decodes a string that must be one of words.
func (d *decoder) enumReader(into *string, words ...string) func(*yamlNode, string) {
	return func(n *yamlNode, field string) {
		var word string
		d.stringReader(&word)(n, field)
		if n.kind != kindString {
			return
		}
		if !slices.Contains(words, word) {
			d.addErrorf(field, n.line, "invalid value %s: must be one of %s", quoteInput(word), strings.Join(words, ", "))
			return
		}
		*into = word
	}
}

// stringOrListReader decodes a list of strings, or a single string as a list with one item.
func (d *decoder) stringOrListReader(into *[]string) func(*yamlNode, string) {
	return func(n *yamlNode, field string) {
		if n.kind == kindList {
			d.stringListReader(into)(n, field)
			return
		}
		var one string
		d.stringReader(&one)(n, field)
		*into = []string{one}
	}
}
