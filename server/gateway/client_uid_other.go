//go:build !linux

package gateway

import (
	"errors"
	"net"
)

func socketOwner(_, _ *net.TCPAddr) (uint32, error) { return 0, errors.ErrUnsupported }
