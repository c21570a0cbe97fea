package rig

import "testing"

func TestConcurrentClustersUseDistinctPorts(t *testing.T) {
	one, other := &Cluster{}, &Cluster{}
	defer one.Close()
	defer other.Close()
	if a, b := one.taskPortRange(0), other.taskPortRange(0); a == b {
		t.Errorf("taskPortRange(0) = %s for two clusters, want different ranges", a)
	}
	port, err := FreePort()
	if err != nil {
		t.Fatal(err)
	}
	portMu.Lock()
	nextPort = port - 1 // simulate another process that tries the same port
	portMu.Unlock()
	if again, err := FreePort(); err != nil || again == port {
		t.Errorf("FreePort() = %d, %v; want a port other than the reserved port %d", again, err, port)
	}
}
