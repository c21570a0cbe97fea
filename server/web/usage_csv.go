package web

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"slices"
	"strings"

	"llmos/fsm/state"
	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/server/usagereport"
)

// usageQuery holds the parameters of a usage report.
type usageQuery struct {
	days   pb.ListUsageRequest
	layout usagereport.Layout
	queue  string // empty selects all queues
}

func parseUsageQuery(r *http.Request) (*usageQuery, error) {
	q := &usageQuery{}
	var by []string
	a := &apiRequest{Request: r, route: &route{}, extraParams: map[string]func(string) error{
		"by": func(text string) error {
			by = strings.Split(text, ",")
			return nil
		},
		"queue": func(text string) error {
			q.queue = strings.Trim(text, "/")
			return nil
		},
	}}
	err := a.bindQueryParams(q.days.ProtoReflect())
	if err != nil {
		return nil, err
	}
	q.layout, err = usagereport.ParseLayout(by, nil)
	if err != nil {
		return nil, fault.From(err).At("by", 0)
	}
	return q, nil
}

// serveUsageCSV serves the report of llmos queue usage -o csv.
func (ah *apiHandler) serveUsageCSV(w http.ResponseWriter, r *http.Request) {
	q, err := parseUsageQuery(r)
	if err != nil {
		writeError(w, err)
		return
	}
	ctx, cancel := context.WithTimeout(rpcContext(r), callTimeout)
	defer cancel()
	usage, err := pb.NewClusterServiceClient(ah.services).ListUsage(ctx, &q.days)
	if err != nil {
		writeError(w, err)
		return
	}
	days := slices.DeleteFunc(usage.Days, func(d *pb.UsageDay) bool {
		return q.queue != "" && !state.IsQueueWithin(cmp.Or(d.Queue, state.DefaultQueue), q.queue)
	})
	if err := ah.replaceUserIDs(ctx, days); err != nil {
		writeError(w, err)
		return
	}
	w.Header().Set("Content-Type", "text/csv; charset=utf-8")
	_, _ = w.Write(usagereport.CSV(days, q.layout)) // fails only if the client has disconnected
}

// replaceUserIDs replaces the user ID in each record with the user's name, if the name is known.
func (ah *apiHandler) replaceUserIDs(ctx context.Context, days []*pb.UsageDay) error {
	names := map[string]string{}
	for _, d := range days {
		names[d.User] = d.User
	}
	ids := slices.Sorted(maps.Keys(names))
	for batch := range slices.Chunk(ids, limits.NameLookups) {
		found, err := pb.NewAccessServiceClient(ah.services).ListPeople(ctx, &pb.ListPeopleRequest{NameIds: batch})
		if err != nil {
			return err
		}
		maps.Copy(names, found.Names)
	}
	for _, d := range days {
		d.User = cmp.Or(names[d.User], d.User)
	}
	return nil
}
