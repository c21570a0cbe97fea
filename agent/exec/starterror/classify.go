package starterror

import (
	"errors"
	"strings"
	"syscall"
	"time"
)

// FaultSource identifies the component that caused an error.
type FaultSource int

// Fault sources. An error with no other known source is attributed to the job.
const (
	Job          FaultSource = iota // the job's image, credentials or command
	Node                            // a full or broken disk, exhausted processes or memory, or a port in use
	Runtime                         // the node's container runtime
	Registry                        // the image registry, or the network path to the registry
	ContentPeers                    // the nodes that store content that the task needs
)

// Class is the classification of an error.
type Class struct {
	Source    FaultSource
	Transient bool // a retry after a short delay may succeed
}

// RetryTimeout returns how long a task attempt retries an error of this class, or 0 if the error is
// not transient. A container runtime gets less time than a registry because another node may have a
// working, idle runtime.
func (c Class) RetryTimeout() time.Duration {
	switch {
	case !c.Transient:
		return 0
	case c.Source == Runtime:
		return time.Minute
	}
	return 3 * time.Minute
}

// errorPatterns maps lowercase substrings of error messages to classes. The first match wins. Every
// substring contains a space or a colon so that an image name cannot match.
var errorPatterns = []struct {
	substring string
	Class
}{
	{"no space left on device", Class{Node, false}},
	{"disk quota exceeded", Class{Node, false}},
	{"input/output error", Class{Node, false}},
	{"read-only file system", Class{Node, false}},
	{"structure needs cleaning", Class{Node, false}},
	{"too many open files", Class{Node, false}},
	{"cannot allocate memory", Class{Node, false}},
	{"resource temporarily unavailable", Class{Node, false}},

	{"oci runtime error", Class{Job, false}}, // from Podman's runc; the message may contain "EOF" like a registry error

	{"containerd.sock: connect:", Class{Runtime, true}}, // Docker consists of two daemons, dockerd and containerd
	{"cannot connect to the docker daemon", Class{Runtime, true}},

	{"no such host", Class{Job, false}}, // a definitive DNS response: the registry name is misspelled
	{"toomanyrequests:", Class{Registry, false}},
	{"verification failed for digest", Class{Registry, false}},
	{"does not match expected", Class{Registry, false}},
	{"digest did not match", Class{Registry, false}},
	{"429 too many requests", Class{Registry, false}},
	{"connection refused", Class{Registry, true}},
	{"connection reset", Class{Registry, true}},
	{"broken pipe", Class{Registry, true}},
	{"network is unreachable", Class{Registry, true}},
	{"network is down", Class{Registry, true}},
	{"no route to host", Class{Registry, true}},
	{"i/o timeout", Class{Registry, true}},
	{"connection timed out", Class{Registry, true}},
	{"tls handshake timeout", Class{Registry, true}},
	{"while awaiting headers", Class{Registry, true}},
	{"while waiting for connection", Class{Registry, true}},
	{"context deadline exceeded", Class{Registry, true}},
	{"server misbehaving", Class{Registry, true}}, // from a DNS server
	{"temporary failure in name resolution", Class{Registry, true}},
	{"unexpected http status: 5", Class{Registry, true}},
	{"invalid status code from registry 5", Class{Registry, true}},
	{"502 bad gateway", Class{Registry, true}},
	{"503 service unavailable", Class{Registry, true}},
	{"504 gateway time", Class{Registry, true}},
	{"unexpected eof", Class{Registry, true}},
	{": eof", Class{Registry, true}},
}

// nodeErrnos are the errno values that indicate a problem with the node.
var nodeErrnos = []error{
	syscall.ENOSPC, syscall.EDQUOT, syscall.EIO, syscall.EROFS, syscall.EUCLEAN,
	syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM, syscall.EAGAIN, syscall.EADDRINUSE,
}

// classifiedError is an error with a class assigned by Wrap.
type classifiedError struct {
	error
	class Class
}

func (e *classifiedError) Unwrap() error { return e.error }

// Wrap attaches a class to err without changing the error message. It returns nil if err is nil.
func Wrap(source FaultSource, transient bool, err error) error {
	if err == nil {
		return nil
	}
	return &classifiedError{err, Class{source, transient}}
}

// Classify returns the class of err.
func Classify(err error) Class {
	if err == nil {
		return Class{}
	}
	if known, ok := errors.AsType[*classifiedError](err); ok {
		return known.class
	}
	for _, e := range nodeErrnos {
		if errors.Is(err, e) {
			return Class{Source: Node}
		}
	}
	text := strings.ToLower(err.Error())
	for _, row := range errorPatterns {
		if strings.Contains(text, row.substring) {
			return row.Class
		}
	}
	return Class{}
}
