package hosthub

import (
	"context"
	"math"

	"llmos/transport/codec/gradient"
	"llmos/transport/collective"
)

// uplinkStats holds the hub's measurement of the network to the other hosts.
type uplinkStats struct {
	goodput float64 // bytes per second; 0 if there are no other hosts
	codec   gradient.Codec
}

// measure measures the goodput to the other hosts and chooses the codec for codecAuto.
func (s *uplinkStats) measure(ctx context.Context, g *collective.Group) (err error) {
	if s.goodput, err = g.Goodput(ctx); err != nil {
		return err
	}
	s.codec = collective.ChooseCodec(s.goodput)
	return nil
}

// readyMessage is the JSON body of a statusReady reply.
type readyMessage struct {
	Hosts int     `json:"hosts"`
	Mbit  float64 `json:"mbit"`  // goodput between hosts in Mbit/s; 0 for a single host
	Auto  string  `json:"auto"`  // name of the codec that "auto" selects
	First int     `json:"first"` // the rank that provides the host's residuals
}

func (s *uplinkStats) readyMessage(h *hub) readyMessage {
	r := readyMessage{Hosts: 1, Auto: s.codec.String(), First: h.ranks[0].rank, Mbit: math.Round(s.goodput * 8e-6)}
	if h.group != nil {
		r.Hosts = len(h.group.Members())
	}
	return r
}
