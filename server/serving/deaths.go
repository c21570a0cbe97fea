package serving

import (
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

const (
	deathsKept = 10 * time.Minute // as long as gateways add them up
	deathsTold = 5 * time.Second  // to gateways, which report every second
	deathsMost = 4096
)

// deaths is what gateways have told of requests that may end replicas: whoever is refused at one may come to the next.
type deaths []death

type death struct {
	gateway string
	told    *pb.Death
	at      time.Duration
}

func (d *deaths) take(r *pb.ReportTrafficRequest, now time.Duration) {
	kept := slices.DeleteFunc(*d, func(x death) bool { // a death has many suspects, which must not crowd out the guilty
		return now-x.at >= deathsKept || x.told.Before == nil && now-x.at >= deathsTold
	})
	for _, told := range r.Deaths[:min(len(r.Deaths), deathsMost-len(kept))] {
		kept = append(kept, death{r.GatewayId, told, now})
	}
	*d = kept
}

// others gives what a gateway may not have heard of yet. One that has just started hears of all the guilty.
func (d deaths) others(r *pb.ReportTrafficRequest, now time.Duration) (out []*pb.Death) {
	for _, x := range d {
		if x.gateway != r.GatewayId && (r.Seq <= 1 || now-x.at < deathsTold) {
			told := proto.CloneOf(x.told)
			for one := told; one != nil; one = one.Before {
				one.AgoMs = max(0, one.AgoMs) + (now - x.at).Milliseconds()
			}
			out = append(out, told)
		}
	}
	return out
}
