package reference

import (
	"cmp"
	"go/ast"
	"go/token"
	"maps"
	"net/http"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

const (
	exitCodesPage = "exit-codes.md"
	cliErrorsFile = "cmd/llmos/cli/clibase/errors.go"
)

// cliExitCodes describes the exit code constants of the CLI.
var cliExitCodes = map[string]string{
	"ExitOK":          "The command succeeded.",
	"ExitFailed":      "The command failed for a reason that has no other code. A failed check, such as `llmos agent --check`, also exits with this code.",
	"ExitInvalid":     "The command line or an input file is invalid.",
	"ExitNotFound":    "The job, node or other object does not exist.",
	"ExitDenied":      "You do not have permission for the operation.",
	"ExitUnavailable": "The cluster is unreachable, the cluster has no leader, or the request timed out.",
	"ExitConflict":    "The name is already in use, or the operation conflicts with the object's current state.",
	"ExitLimit":       "A limit was reached, or the job requests more resources than the cluster or the queue can ever provide.",
	"ExitUnfinished":  "`llmos slurm cluster` stopped while unfinished jobs remain. The jobs continue in the next allocation.",
	"ExitOutdated":    "The `llmos` binary is too old for the cluster or its data. A server also exits with this code after it was removed from the cluster. systemd does not restart a unit that exits with this code.",
	"ExitWaitTimeout": "The `--timeout` of `llmos wait` expired. The jobs keep running.",
	"ExitInterrupted": "You interrupted the command, for example with Ctrl-C. A job that the command was waiting for keeps running.",
}

// jobExitCodes describes the exit code constants that the agent and the state machine assign to
// jobs.
var jobExitCodes = map[string]string{
	"stoppedExitCode":      "The job reached its `time_limit`, or its queue stopped the job because of idle GPUs.",
	"divergedExitCode":     "The job has `stop_on_divergence`, and its loss was not finite.",
	"failedImportExitCode": "llmos could not import the job's image.",
	"missingInputExitCode": "A job in `after` ended without publishing an output that this job needs as an input.",
	"ExitCannotStart":      "llmos could not start the task. For example, the working directory or the container image does not exist.",
	"ExitNotExecutable":    "The task's command exists but is not executable.",
	"ExitNotFound":         "The task's command was not found on the node or in the container image.",
	"signalExitBase":       "Signal number N killed the task. For example, 137 is `SIGKILL` (often an out-of-memory kill), 139 is `SIGSEGV` and 143 is `SIGTERM`.",
}

// errorKinds describes the values of the ErrorKind enum.
var errorKinds = map[string]string{
	"ERROR_KIND_INVALID":     "The request is invalid. Correct the request before you send it again.",
	"ERROR_KIND_NOT_FOUND":   "The requested object does not exist.",
	"ERROR_KIND_CONFLICT":    "The name is already in use, or the request conflicts with the object's current state.",
	"ERROR_KIND_STALE_EPOCH": "The request comes from an attempt of a job that a newer attempt has replaced. Do not retry.",
	"ERROR_KIND_NO_CAPACITY": "The cluster or the queue cannot provide the requested resources. Request fewer resources.",
	"ERROR_KIND_DENIED":      "The caller does not have permission. The HTTP status is 401 if the caller is not authenticated.",
	"ERROR_KIND_NOT_LEADER":  "The server is not the leader and did not apply the request. Retry the request.",
	"ERROR_KIND_UNAVAILABLE": "The cluster is temporarily unavailable and did not apply the request. Retry the request.",
	"ERROR_KIND_UNKNOWN":     "The request may or may not have been applied. Retry with the same request ID, so that llmos applies the request only once.",
	"ERROR_KIND_TIMEOUT":     "The request timed out. A write may or may not have been applied, so retry with the same request ID.",
	"ERROR_KIND_LIMIT":       "A queue limit, size limit or rate limit was reached. See [Limits](limits.md).",
	"ERROR_KIND_INTERNAL":    "llmos has a bug. Report the error together with the server's log.",
	"ERROR_KIND_OUTDATED":    "The `llmos` binary is too old for the data or the request. Nothing was changed. Upgrade llmos.",
}

// A pendingReason is a row of the page. source is the reason's constant, or the Go package that
// builds the explanation.
type pendingReason struct{ source, title, meaning, action string }

// schedulerReasons describes the scheduler's PendingCause constants.
var schedulerReasons = []pendingReason{
	{"CauseCapacity", "Resources in use", "Other jobs are using the GPUs, CPUs, memory, ports or disk space that the job needs.", "Wait, request fewer resources, or raise the job's `priority`."},
	{"CauseFragmented", "Fragmentation", "The cluster has enough free resources in total, but too few nodes can fit a whole task.", "Wait, or split the job into more tasks with fewer GPUs each."},
	{"CauseCPU", "Not enough CPUs", "Enough GPUs are free, but the nodes with those GPUs have too few free CPU cores.", "Wait, or lower `resources.cpu`."},
	{"CauseMemory", "Not enough memory", "Enough GPUs are free, but the nodes with those GPUs have too little free memory.", "Wait, or lower `resources.memory`."},
	{"CauseDisk", "Not enough disk space",
		"The nodes that could run the job have too little free disk space for the job or its volumes.",
		"Lower `resources.disk`, or free disk space on the nodes."},
	{"CausePorts", "No free ports", "The nodes that could run the job have no free port in the agent's port range.", "Wait, or ask an administrator to widen the agents' `--port-range`."},
	{"CauseBehind", "Behind another job", "The free resources are reserved for a job that is earlier in the scheduling order.", "Wait, raise the job's `priority`, or set a short `time_limit` so that the job can be backfilled."},
	{"CauseVictims", "Preemption in progress", "llmos is stopping other jobs to free resources for this job.", "No action is needed."},
	{"CauseQuota", "Quota or queue limit", "The job would exceed a quota or a limit of its queue.", "See [Quota reasons](#quota-reasons)."},
	{"CauseArray", "Array limit", "The job array already runs its maximum number of jobs at the same time.", "Wait, or raise `array.parallel`."},
	{"CauseReserved", "Reservation", "The job could overlap a reservation of the nodes that it needs. This reason also appears if the job's own `reservation` has not started or does not exist.", "Set a `time_limit` that ends before the reservation starts, or check the job's `reservation` field."},
	{"CauseConstraint", "Placement constraint", "No node with enough free resources satisfies the job's `where`, `within`, `spread`, `one_per_node`, `near` or `apart` constraint.", "Check the node labels, or relax the constraint."},
	{"CauseRepair", "Waiting for a replacement node", "The job lost a node. The job keeps its resources on the other nodes until the `repair` period ends (default: 2 minutes).", "No action is needed."},
	{"CauseNotReady", "Nodes unavailable", "The job fits only if it uses unreachable nodes, drained nodes, unhealthy nodes or unhealthy GPUs.", "Run `llmos nodes` to find the problem. End a drain with `llmos drain NODE --undo`."},
	{"CauseContainerRuntime", "No container runtime", "The job has a container image, but no node with enough free resources can run it.",
		"Wait, or [prepare more nodes](../jobs/containers.md#where-images-run)."},
	{"CauseNoModel", "Unknown GPU model", "No node has the requested GPU model.", "Change `resources.gpu_model`, or add a node with that model."},
	{"CauseNeverFits", "Too large for the cluster", "The job would not fit even if all nodes were idle.", "Request fewer resources, or add nodes."},
	{"CauseNoNodes", "No nodes", "No node has joined the cluster.", "[Add a node](../admin/nodes.md)."},
	{"CauseNextPass", "Not yet considered", "The last scheduling pass reached its work limit before it considered the job.", "No action is needed."},
}

// quotaReasons describes the RejectCause constants of the fairshare package.
var quotaReasons = []pendingReason{
	{"CauseQuota", "Queue quota", "The queue or a parent queue would exceed its quota plus the amount that it may borrow.", "Wait for jobs in the queue to finish, or ask an administrator to raise the quota."},
	{"CauseLent", "Quota lent to other queues", "The queue has unused quota, but other queues have borrowed those resources.", "Wait until the borrowing jobs finish or can be preempted."},
	{"CauseGuarantee", "Job cannot borrow", "The job is not preemptible, so the job cannot use more than its queue's own quota.", "Wait, or set `preemptible: true`."},
	{"CauseRunning", "Queue job limit", "The queue already runs its maximum number of jobs.", "Wait, or ask an administrator to raise the queue's `running_max`."},
	{"CauseUserRunning", "User job limit", "You already run the maximum number of jobs that the queue allows for one user.", "Wait for one of your jobs to finish, or stop one of your jobs."},
	{"CauseUserShare", "User GPU limit", "The job would exceed the number of GPUs that the queue allows for one user.", "Wait for one of your jobs to finish, or ask an administrator to raise the queue's `user_gpus_max`."},
}

// otherReasons describes the reasons that apply before the scheduler considers a job. A row has one
// source for each pb.Explanation literal that reports the reason.
var otherReasons = []pendingReason{
	{"server/api server/controller", "Dependency", "A job that this job lists in `after` has not finished.", "Run `llmos why` on the job that this job depends on."},
	{"fsm/state", "Job on hold", "A user has put the job on hold.", "Run `llmos update JOB --release`."},
	{"fsm/state", "Held after hook failures", "The job's prolog or epilog [keeps failing](../admin/hooks.md#faulty-nodes-and-rejected-jobs).", "Fix the cause in the script's message, and run `llmos update JOB --release`."},
	{"fsm/state", "Queue on hold", "The job's queue or a parent queue is on hold, so no new jobs start in the queue.", "Ask the queue's operator to remove `held` from the queue file and run `llmos queue apply FILE`."},
	{"server/controller", "Cluster paused", "The cluster was restored from a backup and does not start jobs yet.", "Ask an administrator to run `llmos resume`."},
	{"server/controller", "Start time", "The job's `start_after` is in the future.", "No action is needed."},
	{"server/controller", "Requeued", "A user has just requeued the job. The job can start again after a second.", "No action is needed."},
	{"server/controller", "Files not stored yet", "A lost node has returned, and is storing the files of a shell or notebook for the next attempt.", "No action is needed."},
	{"fsm/state", "Volume unavailable",
		"One of the job's [volumes](../jobs/volumes.md) is in use, being stored or unreachable, or the cluster was restored.",
		"Follow the next step that `llmos why` prints."},
	{"server/controller", "In line for a volume", "Another pending job gets the job's volume first.", "Run `llmos why` on that job."},
	{"server/controller", "Importing an image", "A node is importing the job's image.", "No action is needed."},
	{"server/controller", "Retry backoff", "Several consecutive attempts of the job failed without making progress. llmos delays the next attempt by up to 5 minutes.", "Run `llmos logs JOB` to find the cause of the failures."},
	{"server/controller", "Checkpoint unreachable", "The only copy of the job's latest checkpoint is on an unreachable node. llmos waits up to 30 minutes before the job restarts without that checkpoint.", "Bring the node back. If the node is permanently lost, run `llmos nodes rm NODE --force` to give up the checkpoint and end the wait."},
	{"server/controller", "Resume point unreachable", "The job starts from another job's checkpoint, and no reachable node has a copy. The job fails if the last copy is lost.", "Bring back a node that `llmos why` names."},
	{"server/controller", "Placement rejected", "The scheduler selected nodes for the job, but the servers rejected that placement. llmos tries again within 1 minute.", "If the reason persists, fix the cause that `llmos why` reports."},
	{"server/controller", "Waiting for an idle replica", "The replica will replace idle replicas of another service after their minimum residence time.", "Wait, or lower `service.scale.min_residence` of the other service."},
	{"server/controller", "Waiting for its job", "The replica belongs to a job's service, and starts only together with that job.", "Run `llmos why` on the job."},
	{"server/controller", "Not yet scheduled", "The scheduler has not processed the job yet.", "No action is needed."},
}

// runningReasons is like otherReasons for jobs that are running.
var runningReasons = []pendingReason{
	{"server/controller", "Ranks not ready", "Some ranks are still fetching their container image, inputs or checkpoint. No rank starts until all ranks are ready.", "Wait. `llmos why` lists the ranks that are not ready."},
	{"server/controller", "Transfer failing", "A rank cannot fetch a checkpoint or an input from another node. The agent retries the transfer.", "Check that both agents are running and that the firewall allows connections between them."},
	{"server/controller server/api", "Waiting for a service", "The job's tasks start when the minimum replicas of the job's services are ready.", "Run `llmos logs JOB` to see the output of the replicas."},
	{"fsm/state", "Volume not saved", "The node cannot store a [version](../jobs/volumes.md#versions-and-history) of the job's volume.",
		"Fix the cause that `llmos why` prints. The job keeps running."},
	{"server/hang server/hang", "Stalled", "The job has stopped reporting new training steps.", "Check the logs of the ranks that `llmos why` lists. Set `hung_after` to restart stalled jobs automatically."},
	{"server/hang", "Straggler", "One rank is slowing down the other ranks.", "Check that rank's node. Set `slow_after` to move the job off slow nodes automatically."},
	{"server/liveness", "Node unreachable", "Neither the servers nor the job's other nodes can reach one of the job's nodes.", "Wait until llmos replaces the node after `lost_after`. Set `lease: act` for faster replacement."},
	{"server/liveness", "Agent unreachable", "The servers cannot reach a node's agent, but the job's other nodes still receive heartbeats from that node.", "Check the agent and its network connection to the servers."},
	{"server/liveness", "No lease",
		"With `lease: act`, a node runs its ranks only while it exchanges heartbeats with the job's other nodes. The heartbeats are not " +
			"getting through.", "Allow UDP traffic between the nodes."},
}

// findIntConstants returns the integer constants in paths whose names match pattern.
func findIntConstants(t *testing.T, pattern string, paths ...string) map[string]int {
	t.Helper()
	found, wanted := map[string]int{}, regexp.MustCompile(pattern)
	inspectSource(t, func(_ string, n ast.Node) {
		if spec, ok := n.(*ast.ValueSpec); ok && len(spec.Values) == 1 && wanted.MatchString(spec.Names[0].Name) {
			if lit, ok := spec.Values[0].(*ast.BasicLit); ok && lit.Kind == token.INT {
				found[spec.Names[0].Name], _ = strconv.Atoi(lit.Value)
			}
		}
	}, paths...)
	return found
}

// valuesByErrorKind returns the identifiers that the map literal in file assigns to error kinds.
func valuesByErrorKind(t *testing.T, file string) map[string]string {
	t.Helper()
	values := map[string]string{}
	inspectSource(t, func(_ string, n ast.Node) {
		if entry, ok := n.(*ast.KeyValueExpr); ok {
			if kind, ok := strings.CutPrefix(identifierName(entry.Key), "ErrorKind_"); ok {
				values[kind] = identifierName(entry.Value)
			}
		}
	}, file)
	return values
}

// exitCodeRows returns a row for each constant, ordered by value.
func exitCodeRows(t *testing.T, values map[string]int, descriptions map[string]string) (rows [][]string) {
	t.Helper()
	checkEveryItemIsDescribed(t, "exit code", values, descriptions)
	for _, name := range slices.SortedFunc(maps.Keys(values), func(a, b string) int { return cmp.Or(values[a]-values[b], cmp.Compare(a, b)) }) {
		value := strconv.Itoa(values[name])
		if name == "signalExitBase" {
			value += " + N"
		}
		rows = append(rows, []string{value, descriptions[name]})
	}
	return rows
}

func TestExitCodeReferenceIsUpToDate(t *testing.T) {
	header := []string{"Code", "Meaning"}
	checkGeneratedRegion(t, exitCodesPage, "cli", markdownTable(header, exitCodeRows(t, findIntConstants(t, `^Exit[A-Z]`, cliErrorsFile), cliExitCodes)))

	values := findIntConstants(t, `^Exit[A-Z]`, "agent/exec")
	maps.Copy(values, findIntConstants(t, `Exit(Code|Base)$`, "fsm"))
	checkGeneratedRegion(t, exitCodesPage, "job", markdownTable(header, exitCodeRows(t, values, jobExitCodes)))
}

func TestErrorKindReferenceIsUpToDate(t *testing.T) {
	kinds := maps.Clone(pb.ErrorKind_value)
	delete(kinds, pb.ErrorKind_ERROR_KIND_UNSPECIFIED.String())
	checkEveryItemIsDescribed(t, "error kind", kinds, errorKinds)
	statuses := map[string]string{} // keyed by the name of the net/http constant
	for status := 400; status < 600; status++ {
		statuses["Status"+strings.ReplaceAll(http.StatusText(status), " ", "")] = strconv.Itoa(status)
	}
	exitValues := findIntConstants(t, `^Exit`, cliErrorsFile)
	exitByKind, statusByKind := valuesByErrorKind(t, cliErrorsFile), valuesByErrorKind(t, "server/web/response.go")
	var rows [][]string
	for _, kind := range slices.SortedFunc(maps.Keys(kinds), func(a, b string) int { return cmp.Compare(kinds[a], kinds[b]) }) {
		status, exit := statuses[statusByKind[kind]], exitValues[exitByKind[kind]]
		if status == "" || exit == 0 {
			t.Errorf("%s needs an entry in httpStatusByKind and in ExitCodeByKind", kind)
		}
		rows = append(rows, []string{inlineCode(kind), status, strconv.Itoa(exit), errorKinds[kind]})
	}
	checkGeneratedRegion(t, exitCodesPage, "error kinds", markdownTable([]string{"Kind", "HTTP status", "CLI exit code", "Meaning"}, rows))
}

// countSources returns how often reasons name each source.
func countSources(reasons ...[]pendingReason) map[string]int {
	counts := map[string]int{}
	for _, r := range slices.Concat(reasons...) {
		for source := range strings.FieldsSeq(r.source) {
			counts[source]++
		}
	}
	return counts
}

func TestPendingReasonReferenceIsUpToDate(t *testing.T) {
	causes, quotaCauses, explanations := map[string]bool{}, map[string]bool{}, map[string]int{}
	inspectSource(t, func(file string, n ast.Node) {
		switch n := n.(type) {
		case *ast.ValueSpec:
			into := map[string]map[string]bool{"server/scheduler": causes, "server/scheduler/fairshare": quotaCauses}[path.Dir(file)]
			if name := n.Names[0].Name; into != nil && strings.HasPrefix(name, "Cause") && name != "CauseNone" {
				into[name] = true
			}
		case *ast.CompositeLit:
			if identifierName(n.Type) == "Explanation" && slices.ContainsFunc(n.Elts, func(e ast.Expr) bool {
				field, ok := e.(*ast.KeyValueExpr)
				return ok && (identifierName(field.Key) == "Reason" || identifierName(field.Key) == "Remedy")
			}) {
				explanations[path.Dir(file)]++
			}
		}
	}, "server", "fsm")
	checkEveryItemIsDescribed(t, "pending reason", causes, countSources(schedulerReasons))
	checkEveryItemIsDescribed(t, "quota reason", quotaCauses, countSources(quotaReasons))
	// These reasons have no constant, so only their number can be checked.
	if described := countSources(otherReasons, runningReasons); !maps.Equal(explanations, described) {
		t.Errorf("the pb.Explanation literals by package are %v, but otherReasons and runningReasons describe %v", explanations, described)
	}
	for region, reasons := range map[string][]pendingReason{"scheduler": schedulerReasons, "quota": quotaReasons, "other": otherReasons, "running": runningReasons} {
		var rows [][]string
		for _, r := range reasons {
			rows = append(rows, []string{r.title, r.meaning, r.action})
		}
		checkGeneratedRegion(t, exitCodesPage, region, markdownTable([]string{"Reason", "Meaning", "What to do"}, rows))
	}
}
