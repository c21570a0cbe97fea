package e2e

import (
	"net"
	"testing"

	"llmos/test/harness/wait"
)

func TestAgentIsReadyOnlyAfterItsRegistration(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 1, "1xH100-80GB")
	agent := c.Agents[0]
	probe := func() int { return runProgram(t, nil, c.LLMOS(), "agent", "ready", "--data-dir", agent.DataDir).code }
	expect := func(when string, want int) {
		if got := probe(); got != want {
			t.Errorf("%s, llmos agent ready exits with code %d, want %d", when, got, want)
		}
	}
	wait.For(t, "the first registration", func() bool { return probe() == 0 })
	c.Servers[0].Kill()
	expect("during an outage of the servers", 0)
	agent.Kill()
	expect("without an agent", 5)

	if err := agent.Start(); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "the agent's port", func() bool {
		conn, err := net.Dial("tcp", agent.Addr)
		return err == nil && conn.Close() == nil
	})
	expect("before the new agent has reached a server", 5)
	if err := c.Servers[0].Start(); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "the second registration", func() bool { return probe() == 0 })
}
