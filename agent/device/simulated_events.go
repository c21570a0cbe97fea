package device

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

// simXID is an XID error of a simulated device.
type simXID struct {
	Device string `yaml:"device"`
	XID    uint32 `yaml:"xid"`
}

// validateSimXIDs checks that every XID error has a code and refers to a configured device.
func validateSimXIDs(xids []simXID, devices []*pb.Device) error {
	if len(xids) > MaxEvents {
		return simConfigError("the file lists %d XID errors; the limit is %d", len(xids), MaxEvents).At("xids", 0)
	}
	for i, x := range xids {
		known := slices.ContainsFunc(devices, func(d *pb.Device) bool { return d.Id == x.Device || d.Parent == x.Device })
		if !known || x.XID == 0 {
			return simConfigError("an XID error needs the ID of an existing device and a nonzero code, got %.60q and %d", x.Device, x.XID).At(fmt.Sprintf("xids[%d]", i), 0)
		}
	}
	return nil
}

// Events returns the XID errors appended to the config file since the last call.
func (s *simulatedProber) Events(ctx context.Context) ([]XIDEvent, error) {
	if s.path == "" {
		return nil, nil
	}
	sc, err := s.loadConfig(ctx)
	if err != nil {
		return nil, err
	}
	if sc.Error != "" {
		return nil, errors.New(sc.Error)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []XIDEvent
	for i := s.reportedXIDs; i < len(sc.XIDs); i++ {
		out = append(out, XIDEvent{DeviceID: sc.XIDs[i].Device, XID: sc.XIDs[i].XID, At: time.Now()})
	}
	s.reportedXIDs = len(sc.XIDs)
	return out, nil
}

// PartitionMIG partitions a simulated device. The partitioning lasts until the agent exits.
func (s *simulatedProber) PartitionMIG(ctx context.Context, gpu string, profiles []string) error {
	for _, p := range profiles {
		if migMemoryPattern().FindString(p) == "" {
			return fmt.Errorf("the GPU has no MIG profile %.40q", p)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.partitions == nil {
		s.partitions = map[string][]string{}
	}
	s.partitions[gpu] = slices.Clone(profiles)
	return nil
}

// applyPartitions replaces each device that PartitionMIG partitioned with its MIG slices.
func (s *simulatedProber) applyPartitions(devices []*pb.Device) []*pb.Device {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []*pb.Device
	for _, d := range devices {
		profiles := s.partitions[d.Id]
		if len(profiles) == 0 {
			out = append(out, d)
			continue
		}
		for i, profile := range profiles {
			slice := proto.CloneOf(d)
			gib, err := strconv.ParseInt(migMemoryPattern().FindStringSubmatch(profile)[1], 10, 32)
			if err != nil {
				gib = 1
			}
			slice.Id, slice.Parent, slice.MigProfile, slice.MemoryBytes, slice.Island = fmt.Sprintf("%s-s%d", d.Id, i), d.Id, profile, gib<<30, ""
			out = append(out, slice)
		}
	}
	return out
}
