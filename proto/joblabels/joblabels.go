// Package joblabels implements the label filter of job lists, which servers and clients both apply.
// A filter is a list of terms of the form NAME=VALUE.
package joblabels

import (
	"strings"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

const maxTerms = 64

// Validate returns an error if filter is malformed. field names the filter in the error.
func Validate(filter []string, field string) error {
	if len(filter) > maxTerms {
		return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the filter has %d labels; the limit is %d", len(filter), maxTerms).
			Hint("specify fewer labels").At(field, 0)
	}
	for _, term := range filter {
		if name, _, ok := strings.Cut(term, "="); !ok || name == "" {
			return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid label %.100q: expected NAME=VALUE", term).
				Hint("specify a name and a value, such as team=nlp").At(field, 0)
		}
	}
	return nil
}

// Match reports whether job has every label in filter.
func Match(job *pb.Job, filter []string) bool {
	for _, term := range filter {
		name, want, _ := strings.Cut(term, "=")
		if value, ok := job.GetSpec().GetLabels()[name]; !ok || value != want {
			return false
		}
	}
	return true
}
