package probe

import (
	"cmp"
	"fmt"
	"strings"
	"time"
	"unicode"

	"llmos/proto/inference"
	pb "llmos/proto/llmos/v1"
)

// Probe defaults, as documented in service.proto.
const (
	defaultPortName                = "http" // used if neither the probe nor the service names a port
	defaultPeriod                  = 5 * time.Second
	defaultTimeout                 = 2 * time.Second
	defaultFailureThreshold        = 3
	defaultStartupPeriod           = time.Second
	defaultStartupFailureThreshold = 1800 // high, because models can take a long time to load

	// busyTimeout is how long a ready task may take to answer its readiness probe. A loaded server
	// answers late, and taking it out of service would overload the other replicas.
	busyTimeout = 30 * time.Second
)

// Limits on the parts of a message. A result can quote a malformed response or a command's output.
const (
	maxTargetRunes = 60
	maxResultRunes = 300
)

// Kind is the purpose of a probe.
type Kind int

// Probe kinds.
const (
	Startup   Kind = iota // must succeed before the other probes run
	Readiness             // determines whether the task receives requests
	Liveness              // ends the task when it fails
	numKinds
)

func (k Kind) String() string {
	names := [...]string{"startup", "readiness", "liveness"}
	if k < 0 || int(k) >= len(names) {
		return fmt.Sprintf("kind %d", int(k))
	}
	return names[k]
}

// Spec is a probe with all defaults applied. If both Path and Command are empty, the probe checks
// that the port accepts a TCP connection.
type Spec struct {
	Kind             Kind
	Path             string   // path for an HTTP GET probe
	Command          []string // command to run inside the task
	PortName         string
	Port             int // 0 if the task has no port named PortName
	Period           time.Duration
	Timeout          time.Duration // timeout for a single probe
	FailureThreshold int           // consecutive failures needed to fail; at least 1
	SuccessThreshold int           // consecutive successes needed to pass; at least 1
	KeyCheck         KeyCheck      // only for a startup probe
	PauseCheck       PauseCheck    // only for a readiness probe
	toleratesBusy    bool          // the probe waits for busyTimeout while the task is ready
}

// KeyCheck is a request that shows whether an inference engine accepts the API key that gateways
// send. An engine's health path needs no key. Path is empty if there is no such request.
type KeyCheck struct {
	Path string
	Port int
	Key  string // empty if gateways send no key
}

// PauseCheck is a request to which a paused inference engine responds with status 503. The health path of
// a paused engine succeeds or hangs. Path is empty if there is no such request.
type PauseCheck struct {
	Path    string
	Port    int
	Timeout time.Duration
	// First means that the check precedes the probe, so that a probe that hangs does not delay the result.
	// An unready task gets the probe first, because SGLang needs a successful probe to become ready again.
	First bool
}

// Plan holds all probes of a task.
type Plan struct {
	Startup, Readiness Spec
	Liveness           *Spec // nil if the service has no liveness probe
	startupIsReadiness bool  // Startup performs the same check as Readiness
}

// NewPlan returns the probes of a service's task with defaults applied. port returns the task's port
// with the given name, or 0 if there is none.
func NewPlan(s *pb.ServiceSpec, role *pb.RoleSpec, port func(name string) int) Plan {
	engine := inference.ByName(s.GetEngine())
	fill := func(kind Kind, p *pb.Probe) Spec {
		q := Spec{Kind: kind, Path: p.GetHttpPath(), Command: p.GetCommand(), PortName: cmp.Or(p.GetPort(), s.GetPort(), defaultPortName),
			Period: defaultPeriod, Timeout: defaultTimeout, FailureThreshold: defaultFailureThreshold, SuccessThreshold: int(max(p.GetSuccesses(), 1))}
		if kind == Startup {
			q.Period, q.FailureThreshold = defaultStartupPeriod, defaultStartupFailureThreshold
		}
		if len(q.Command) == 0 {
			q.Timeout = max(q.Timeout, engine.HealthTimeout)
		}
		q.toleratesBusy = kind == Readiness && q.Path != "" && p.GetTimeoutMs() == 0
		q.Port = port(q.PortName)
		if ms := p.GetPeriodMs(); ms > 0 {
			q.Period = time.Duration(ms) * time.Millisecond
		}
		if ms := p.GetTimeoutMs(); ms > 0 {
			q.Timeout = time.Duration(ms) * time.Millisecond
		}
		if n := p.GetFailures(); n > 0 {
			q.FailureThreshold = int(n)
		}
		return q
	}
	plan := Plan{Startup: fill(Startup, s.GetStartup()), Readiness: fill(Readiness, s.GetReadiness())}
	if s.GetStartup() == nil { // use the readiness check with the startup period and threshold
		r := s.GetReadiness()
		plan.startupIsReadiness = true
		plan.Startup = fill(Startup, &pb.Probe{HttpPath: r.GetHttpPath(), Command: r.GetCommand(), Port: r.GetPort(), TimeoutMs: r.GetTimeoutMs()})
	}
	if engine.KeyCheckPath != "" {
		key, _ := engine.ParseCommand(role).APIKey() // gateways send no key in case of an error
		plan.Startup.KeyCheck = KeyCheck{Path: engine.KeyCheckPath, Port: port(cmp.Or(s.GetPort(), defaultPortName)), Key: key}
	}
	plan.Readiness.PauseCheck = PauseCheck{Path: engine.PausePath, Port: port(cmp.Or(s.GetPort(), defaultPortName)), Timeout: defaultTimeout}
	if s.GetLiveness() != nil {
		q := fill(Liveness, s.GetLiveness())
		plan.Liveness = &q
	}
	return plan
}

// specFor returns the probe of kind k, or nil if the plan has none.
func (p *Plan) specFor(k Kind) *Spec {
	switch k {
	case Startup:
		return &p.Startup
	case Readiness:
		return &p.Readiness
	default:
		return p.Liveness
	}
}

// describeResult describes the probe's target and its result for use in messages.
func (s Spec) describeResult(a Result) string {
	var target string
	switch {
	case a.Paused:
		target = "GET http://" + a.Addr + s.PauseCheck.Path
	case len(s.Command) > 0:
		target = "command `" + truncateForMessage(strings.Join(s.Command, " "), maxTargetRunes) + "`"
	case s.Port == 0:
		target = "port " + truncateForMessage(s.PortName, maxTargetRunes)
	case s.Path != "":
		target = "GET http://" + a.Addr + truncateForMessage(s.Path, maxTargetRunes)
	default:
		target = "TCP " + a.Addr
	}
	return fmt.Sprintf("%s probe: %s %s", s.Kind, target, truncateForMessage(a.Message, maxResultRunes))
}

// truncateForMessage shortens user-supplied text to maxRunes for use in a message. It replaces
// invalid UTF-8 and unprintable characters, so that the text cannot control a terminal.
func truncateForMessage(s string, maxRunes int) string {
	runes := []rune(s)
	if len(runes) > maxRunes {
		runes = append(runes[:maxRunes-1], '…')
	}
	for i, r := range runes {
		if !unicode.IsPrint(r) {
			runes[i] = ' '
		}
	}
	return string(runes)
}
