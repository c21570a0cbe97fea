package fsm

import (
	"strings"
	"unicode/utf8"

	"llmos/fsm/state"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// Limits on what a command may add to the state. Package server/jobspec enforces job limits earlier
// and reports the line in the job file. These checks keep the state bounded regardless of what a
// command contains.
const (
	retainedJobNames = 100_000      // above this count, a name is deleted with its last job
	maxRoles         = limits.Roles // per job
	maxTasks         = limits.Tasks // per job
	maxPorts         = limits.Ports // per role
	maxSpecBytes     = limits.StoredSpecBytes
	maxPriority      = limits.Priority
	maxRetries       = limits.Retries
	// maxLostAttempts is the number of attempts that a job can lose to node failures before the job
	// fails. From stateversion.RetryBackoff on, only consecutive attempts without progress count.
	maxLostAttempts   = 100
	maxClaims         = 10_000
	maxUsageRecords   = 1_000_000 // one record per day, queue and user
	maxNodes          = 100_000
	maxDevices        = limits.Devices // per node
	maxLabels         = 64
	maxNodeBytes      = 1 << 20
	maxGangs          = 10_000           // per plan; also limits evictions and claims
	maxReports        = 100_000          // task reports per command
	maxNamesInMessage = 4                // names listed in one message
	maxTextBytes      = limits.TextBytes // length of a reason, display name or event message
	// maxQuantity bounds byte, millicore and millisecond values so that sums cannot overflow.
	maxQuantity         = int64(1) << 56
	maxTimeMS           = int64(1) << 52 // Unix milliseconds in the year 144,683
	defaultCollectLimit = 1000           // records per kind if a Collect command sets no limit
	maxCollectLimit     = 100_000
	// maxRequestsPerCollect is the number of surplus idempotency keys that one Collect command
	// deletes. Collect runs every 10 s, so deletion outpaces submission.
	maxRequestsPerCollect = 10_000
)

// wholeDeviceMilli is the share of a whole device, in thousandths.
const wholeDeviceMilli = 1000

func invalidFieldError(field, format string, args ...any) *pb.Fault {
	f := state.NewFault(pb.ErrorKind_ERROR_KIND_INVALID, "", format, args...)
	f.Field = field
	return f
}

func limitError(hint, format string, args ...any) *pb.Fault {
	return state.NewFault(pb.ErrorKind_ERROR_KIND_LIMIT, hint, format, args...)
}

// truncateText truncates s to maxTextBytes at a character boundary and replaces invalid UTF-8.
func truncateText(s string) string {
	if len(s) > maxTextBytes {
		s = s[:maxTextBytes]
		for !utf8.ValidString(s) && len(s) > maxTextBytes-utf8.UTFMax {
			s = s[:len(s)-1]
		}
	}
	return strings.ToValidUTF8(s, "?")
}

// isValidQuantity reports whether n is between 0 and maxQuantity.
func isValidQuantity(n int64) bool { return n >= 0 && n <= maxQuantity }
