# Purpose: train the GRPO example while a rollout replica and the leader are killed, and check that its reward rises
# Minutes: 3, plus 5 to install the frameworks
# When: after changes to a job's services, server/follower, agent/weights or deploy/jobs/grpo

run: programs frameworks
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_RL=1 go test -count=1 -v -vet=off -timeout 15m -exec $(CURDIR)/test/isolate -run TestGRPOExample ./test/e2e/serve
