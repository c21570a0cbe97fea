package device

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/lazyregexp"
)

// migPartitioner is a Prober that can partition its GPUs into MIG slices.
type migPartitioner interface {
	Prober
	// PartitionMIG replaces the MIG slices of the GPU with the given UUID by slices with the given
	// profiles. An empty list disables MIG. The GPU must be idle.
	//
	// An impossible layout is rejected before any change is made. After any other error the GPU may
	// have fewer slices than requested, which the next Probe shows.
	PartitionMIG(ctx context.Context, gpu string, profiles []string) error
}

// migProfilePattern matches a MIG profile name: compute slices, memory size and an optional suffix,
// as in "1g.10gb+me".
var migProfilePattern = lazyregexp.New(`^[1-9]g\.[0-9]{1,3}gb(\+[a-z.]{1,8})?$`)

// ParseMIGProfiles parses a list of MIG profiles, such as "1g.10gb,3g.40gb" or "7x1g.10gb".
func ParseMIGProfiles(spec string) ([]string, error) {
	var out []string
	for part := range strings.SplitSeq(spec, ",") {
		part = strings.ToLower(strings.TrimSpace(part))
		count := 1
		if n, rest, times := strings.Cut(part, "x"); times && len(n) == 1 && n[0] >= '1' && n[0] <= '9' {
			count, part = int(n[0]-'0'), rest
		}
		if !migProfilePattern().MatchString(part) {
			return nil, fmt.Errorf("%.40q is not a MIG profile such as 1g.10gb", part)
		}
		for range count {
			out = append(out, part)
		}
	}
	return out, nil
}

// PartitionResult holds a prober's devices before and after one of its GPUs was partitioned.
type PartitionResult struct{ Before, After []*pb.Device }

// PartitionGPU partitions gpu using the prober that lists it. The found result reports whether any
// prober lists the GPU.
func PartitionGPU(ctx context.Context, probers []Prober, gpu string, profiles []string) (done PartitionResult, found bool, err error) {
	for _, p := range probers {
		d, ok := p.(migPartitioner)
		if !ok {
			continue
		}
		devices, err := p.Probe(ctx)
		if err != nil {
			continue
		}
		for _, dev := range devices {
			if dev.GetId() == gpu || dev.GetParent() == gpu {
				done.Before = devices
				err = d.PartitionMIG(ctx, gpu, profiles)
				after, probed := p.Probe(ctx)
				done.After = after
				return done, true, errors.Join(err, probed)
			}
		}
	}
	return PartitionResult{}, false, nil
}

// ApplyPartition returns a copy of inv in which d.After replaces d.Before.
func (inv Inventory) ApplyPartition(d PartitionResult) Inventory {
	rest := slices.DeleteFunc(slices.Clone(inv.Devices), func(x *pb.Device) bool {
		return slices.ContainsFunc(d.Before, func(b *pb.Device) bool { return b.GetId() == x.GetId() })
	})
	inv.Devices, _ = mergeDevices(d.After, rest)
	return inv
}
