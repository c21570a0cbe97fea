package clibase

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// ReplaceUserIDs replaces the user ID in a field of each item with the user's name, for output that
// people read. field returns nil for an item without a user. An ID stays if its name is unavailable.
func ReplaceUserIDs[T any](ctx context.Context, s *Session, items []T, field func(T) *string) {
	var fields []*string
	var ids []string
	for _, item := range items {
		if f := field(item); f != nil && *f != "" {
			fields, ids = append(fields, f), append(ids, *f)
		}
	}
	slices.Sort(ids)
	names := map[string]string{}
	for batch := range slices.Chunk(slices.Compact(ids), limits.NameLookups) {
		resp, err := pb.NewAccessServiceClient(s).ListPeople(ctx, &pb.ListPeopleRequest{NameIds: batch})
		if err != nil {
			break
		}
		maps.Copy(names, resp.Names)
	}
	for _, f := range fields {
		*f = cmp.Or(names[*f], *f)
	}
}
