package jobspec

import (
	"fmt"
	"strconv"
	"strings"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// healthDrainSetting is a percentage. 0% is stored as -1, because 0 selects the default.
var healthDrainSetting = &SchedulerSetting{Key: "health.max_drained", Default: "20%",
	Description: "share of the nodes that failed health checks may drain, and that the prolog and epilog of one job may drain; any value above 0% allows at least one node",
	get: func(c *pb.SchedulerConfig) string {
		if c.GetHealthDrainPercent() == 0 {
			return ""
		}
		return fmt.Sprintf("%d%%", max(c.HealthDrainPercent, 0))
	},
	set: func(c *pb.SchedulerConfig, text string) error {
		number, isPercent := strings.CutSuffix(text, "%")
		n, err := strconv.ParseInt(number, 10, 32)
		if !isPercent || err != nil || n < 0 || n > 100 {
			return invalidf("invalid value %s: must be a percentage from 0%% to 100%%", fault.Quoted(text))
		}
		if c.HealthDrainPercent = int32(n); n == 0 {
			c.HealthDrainPercent = -1
		}
		return nil
	},
	clear: func(c *pb.SchedulerConfig) { c.HealthDrainPercent = 0 }}
