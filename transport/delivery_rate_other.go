//go:build !linux

package transport

import "net"

// TCPDeliveryRate returns 0, because only Linux reports the delivery rate.
func TCPDeliveryRate(net.Conn) float64 { return 0 }
