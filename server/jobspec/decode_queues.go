package jobspec

import (
	"fmt"
	"strings"

	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// Limits for queue settings.
const (
	maxQueueLimitValue = 1_000_000_000

	maxLogRetentionMS = 3650 * 24 * 3600 * 1000
	quotaUnbounded    = -1 // for borrow, no limit; for lend, the whole quota
)

// ParseQueues parses and validates a queue file, as used by `llmos queue apply`. Package
// llmos/server/jobspec/fields describes the fields.
//
// A child queue may also appear at the top level under its full name, such as vision/detection, if
// its parent is in the file or already exists. A returned error is an ErrorList with line numbers.
func ParseQueues(name string, src []byte) ([]*pb.Queue, error) {
	d := &decoder{path: name, lines: map[string]int{}}
	root := d.parseTree(src)
	if root == nil {
		return nil, d.sortedErrors()
	}
	q := &queueDecoder{decoder: d}
	q.decodeFile(root)
	q.validateQueues()
	if err := d.sortedErrors(); err != nil {
		return nil, err
	}
	return q.queues, nil
}

// queueDecoder decodes a queue file with the value readers of the job file decoder.
type queueDecoder struct {
	*decoder
	queues     []*pb.Queue
	fieldPaths []string // field path of each entry in queues
}

func (q *queueDecoder) decodeFile(root *yamlNode) {
	if root.kind == kindMapping {
		q.decodeMapping(root, "", []fieldRule{{"queues", func(n *yamlNode, field string) { q.decodeQueueList(n, field, "", 1) }}})
		if len(q.queues) == 0 && len(q.errs) == 0 {
			q.addErrorf("queues", root.line, "the file defines no queues").Hint("start the file with `queues:` and each queue with `- name:`")
		}
		return
	}
	q.addErrorf("", root.line, "a queue file must be a YAML mapping with the field queues, not %s", root.kind).Hint("start the file with `queues:` and each queue with `- name:`")
}

func (q *queueDecoder) decodeQueueList(n *yamlNode, field, parent string, depth int) {
	if n.kind != kindList {
		q.addTypeError(n, field, "a list of queues").Hint("start each queue with `- name:`")
		return
	}
	if depth > limits.QueueDepth {
		q.addErrorf(field, n.line, "the queues are nested more than %d levels deep", limits.QueueDepth)
		return
	}
	for i, item := range n.items {
		at := fmt.Sprintf("%s[%d]", field, i)
		q.lines[at] = item.line
		if item.kind != kindMapping {
			q.addTypeError(item, at, "a mapping of queue fields").Hint("start the queue with `- name:`")
			continue
		}
		if len(q.queues) >= limits.Queues {
			q.addErrorf(at, item.line, "the file has more than %d queues", limits.Queues)
			return
		}
		q.decodeQueue(item, at, parent, depth)
	}
}

func (q *queueDecoder) decodeQueue(n *yamlNode, at, parent string, depth int) {
	record, children, network, none := &pb.Queue{Weight: 1, Parent: parent}, (*yamlNode)(nil), "", false
	q.queues, q.fieldPaths = append(q.queues, record), append(q.fieldPaths, at)
	q.decodeMapping(n, at+".", []fieldRule{
		{"name", q.stringReader(&record.Name)},
		{"weight", q.intReader(&record.Weight)},
		{"quota", func(n *yamlNode, field string) { q.decodeQuota(n, field, record) }},
		{"held", q.boolReader(&record.Held)},
		{"running_max", func(n *yamlNode, field string) {
			q.intReader(&record.RunningMax)(n, field)
			none = record.RunningMax == 0 // 0 means unlimited in pb.Queue, so hold the queue instead
		}},
		{"pending_max", q.intReader(&record.PendingMax)},
		{"user_running_max", q.intReader(&record.UserRunningMax)},
		{"user_gpus_max", q.quantityReader(&record.UserGpuMilliMax, parseGPUMilli)},
		{"priority_max", func(n *yamlNode, field string) { q.decodePriority(n, field, &record.PriorityMax) }},
		{"run_as", q.decoder.stringListReader(&record.RunAs)},
		{"account", q.stringReader(&record.Account)},
		{"store", q.stringReader(&record.Store)},
		{"isolated", q.boolReader(&record.Isolated)},
		{"nested_containers", q.boolReader(&record.NestedContainers)},
		{"network", q.enumReader(&network, "all", "cluster", "none")},
		{"idle_gpus", func(n *yamlNode, field string) { q.decodeIdleGPUs(n, field, record) }},
		{"logs", func(n *yamlNode, field string) {
			record.Logs = &pb.LogBounds{}
			if n.kind != kindMapping {
				q.addTypeError(n, field, "a mapping such as {keep: 7d, size: 10Gi}")
				return
			}
			q.decodeMapping(n, field+".", []fieldRule{{"keep", q.quantityReader(&record.Logs.KeepMs, ParseDuration)}, {"size", q.quantityReader(&record.Logs.SizeBytes, ParseBytes)}})
		}},
		{"requests", func(n *yamlNode, field string) {
			record.Requests = &pb.RateLimit{}
			if n.kind != kindMapping {
				q.addTypeError(n, field, "a mapping such as {per_min: 600, tokens_per_min: 1M}")
				return
			}
			q.decodeMapping(n, field+".", []fieldRule{{"per_min", q.quantityReader(&record.Requests.RequestsPerMin, ParseCount)}, {"tokens_per_min", q.quantityReader(&record.Requests.TokensPerMin, ParseCount)}})
		}},
		{"parent", func(n *yamlNode, field string) {
			q.addErrorf(field, n.line, "a queue cannot have a parent field").Hint("list the queue under its parent's children field, or use its full name, such as vision/detection")
		}},
		{"children", func(n *yamlNode, _ string) { children = n }},
	})
	record.Held = record.Held || none
	record.Network = pb.NetworkReach(pb.NetworkReach_value["NETWORK_REACH_"+strings.ToUpper(network)])
	if parent != "" && record.Name != "" {
		if strings.HasPrefix(record.Name, parent+"/") {
			record.Name = strings.TrimPrefix(record.Name, parent+"/")
		}
		record.Name = parent + "/" + record.Name
	} else if i := strings.LastIndexByte(record.Name, '/'); i > 0 {
		record.Parent = record.Name[:i]
	}
	if children != nil {
		q.decodeQueueList(children, at+".children", record.Name, depth+1)
	}
}

// decodeQuota decodes a queue's guaranteed amount of each resource.
func (q *queueDecoder) decodeQuota(n *yamlNode, field string, record *pb.Queue) {
	if n.kind != kindMapping {
		q.addTypeError(n, field, "a mapping such as {gpu: 16, cpu: 128, memory: 1Ti}")
		return
	}
	for _, e := range n.fields {
		at := field + "." + e.key
		q.lines[at] = e.line
		parse := quotaParser(e.key)
		if parse == nil {
			known := []string{"gpu", "cpu", "memory"}
			if suggestion, _ := SuggestField(e.key, known); suggestion != "" {
				q.addErrorf(at, e.line, "unknown resource %s; did you mean `%s`?", quoteInput(e.key), suggestion)
			} else {
				q.addErrorf(at, e.line, "unknown resource %s", quoteInput(e.key)).Hint("use gpu, gpu:MODEL, cpu or memory")
			}
			continue
		}
		limit := &pb.QuotaLimit{Resource: e.key, Borrow: quotaUnbounded, Lend: quotaUnbounded}
		record.Limits = append(record.Limits, limit)
		switch e.value.kind {
		case kindNull:
			q.addErrorf(at, e.line, "the field has no value").Hint("add an amount, or remove the line")
		case kindMapping:
			q.decodeMapping(e.value, at+".", []fieldRule{
				{"nominal", q.quantityReader(&limit.Nominal, allowZero(parse))},
				{"borrow", q.quantityReader(&limit.Borrow, allowUnlimited(parse, "any"))},
				{"lend", q.quantityReader(&limit.Lend, allowUnlimited(parse, "all"))},
			})
		default:
			q.quantityReader(&limit.Nominal, allowZero(parse))(e.value, at)
		}
	}
}

// quotaParser returns the parser for amounts of resource, or nil if the resource is unknown.
func quotaParser(resource string) func(string) (int64, error) {
	switch model, ofModel := strings.CutPrefix(resource, "gpu:"); {
	case resource == "gpu", ofModel && model != "":
		return parseGPUMilli
	case resource == "cpu":
		return ParseCPU
	case resource == "memory":
		return ParseBytes
	}
	return nil
}

// parseGPUMilli parses a number of GPUs, such as 16 or 0.5, and returns thousandths of a GPU.
func parseGPUMilli(text string) (int64, error) {
	const hint = "use a number such as 16 or 0.5"
	n, ok := parseThousandths(text)
	if !ok {
		return 0, invalidf("invalid GPU count %s", quoteInput(text)).Hint(hint)
	}
	return requirePositive(n, text, hint)
}

// allowZero extends parse to accept "0" and "none". The parsers for job resources reject zero.
func allowZero(parse func(string) (int64, error)) func(string) (int64, error) {
	return func(text string) (int64, error) {
		if text == "0" || text == "none" {
			return 0, nil
		}
		return parse(text)
	}
}

// allowUnlimited extends parse to accept zero and the keyword unbounded, which yields
// quotaUnbounded.
func allowUnlimited(parse func(string) (int64, error), unbounded string) func(string) (int64, error) {
	return func(text string) (int64, error) {
		if text == unbounded {
			return quotaUnbounded, nil
		}
		return allowZero(parse)(text)
	}
}

// validateQueues validates the decoded queues and adds the errors of fields that have no decoding
// error.
func (q *queueDecoder) validateQueues() {
	for _, e := range collectQueueErrors(q.queues) {
		i, field := e.index, q.fieldPaths[e.index]
		if e.field != "" {
			field += "." + e.field
		}
		if q.queues[i].Name == "" && q.isAlreadyReported(q.fieldPaths[i]+".name") || q.isAlreadyReported(field) {
			continue
		}
		q.errs = append(q.errs, e.err.At(field, q.fieldLine(field)))
	}
}
