package collective

import (
	"context"
	"encoding/hex"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"llmos/test/harness/wait"
)

// newTwoRankConfigs returns the configurations of two ranks, with change applied to the second.
func newTwoRankConfigs(t testing.TB, change func(c *Config)) []Config {
	configs := newGroupConfigs(t, 2)
	configs[0].JoinWithin, configs[1].JoinWithin = 4*time.Second, time.Hour
	change(&configs[1])
	return configs
}

// TestJoinRejectsRankWithMismatchedConfig joins a second rank that does not belong to the group.
// That rank's error must give the cause, and rank 0's error must name the missing rank. The second
// rank's timeout is an hour, so the test hangs if it retries after a permanent error.
func TestJoinRejectsRankWithMismatchedConfig(t *testing.T) {
	t.Parallel()
	cases := []struct {
		name   string
		change func(c *Config)
		second string
		first  string
	}{
		{"older epoch", func(c *Config) { c.Epoch = 0 },
			"rank 1 of job charlm-1 has epoch 0, which has been replaced by epoch 1", "ranks [1] did not connect within 4s; last rejected connection: rank 1 of job charlm-1 has epoch 0"},
		{"older epoch with its own key", func(c *Config) { c.Epoch, c.Key = 0, testKey(9) },
			"the peer does not have the key of job charlm-1 (epoch 0); the peer identifies itself as job charlm-1 (epoch 1)", "ranks [1] did not connect"},
		{"newer epoch", func(c *Config) { c.Epoch, c.JoinWithin = 2, 3*time.Second },
			"has epoch 2, but tried to connect to the older epoch 1", "ranks [1] did not connect"},
		{"wrong key", func(c *Config) { c.Key = testKey(9) },
			"does not have the key of job charlm-1 (epoch 1)", "remote error: tls: bad certificate"},
		{"other job", func(c *Config) { c.Job = "other-3" }, `rank 1 of job "other-3" tried to connect to job charlm-1 (epoch 1)`, "ranks [1]"},
		{"other world", func(c *Config) { c.World = 3 }, "rank 1 has world size 3, but rank 0 has world size 2", "ranks [1]"},
	}
	errs := make([][2]error, len(cases))
	pairs := make([][]Config, len(cases))
	for n, c := range cases {
		pairs[n] = newTwoRankConfigs(t, c.change)
	}
	runConcurrently(len(cases), func(n int) { // Run the cases concurrently, because each waits for rank 0's timeout.
		runConcurrently(2, func(i int) { _, errs[n][i] = Join(context.Background(), pairs[n][i]) })
	})
	for n, c := range cases {
		if err := errs[n][1]; err == nil || !strings.Contains(err.Error(), c.second) {
			t.Errorf("%s: Join() on the mismatched rank returned %v, want an error that contains %q", c.name, err, c.second)
		}
		if err := errs[n][0]; err == nil || !strings.Contains(err.Error(), c.first) {
			t.Errorf("%s: Join() on rank 0 returned %v, want an error that contains %q", c.name, err, c.first)
		}
	}
}

// TestJoinRetriesWhilePreviousJobAttemptStillUsesPort makes a rank of a new attempt reach the
// previous attempt's rank 0 first. The rank must keep retrying until its own rank 0 is listening.
func TestJoinRetriesWhilePreviousJobAttemptStillUsesPort(t *testing.T) {
	old := newGroupConfigs(t, 2)
	stop, cancel := context.WithCancel(context.Background())
	oldDone := make(chan error, 1)
	go func() {
		_, err := Join(stop, old[0])
		oldDone <- err
	}()
	now := make([]Config, 2)
	for i := range now {
		now[i] = old[i]
		now[i].Epoch, now[i].Key, now[i].Listener = 2, testKey(8), nil
	}
	errs := make([]error, 2)
	runConcurrently(2, func(i int) {
		if i == 0 {
			// The new rank 0 waits until the old rank 0 exits and frees the port.
			time.AfterFunc(300*time.Millisecond, cancel)
		}
		var g *Group
		if g, errs[i] = Join(context.Background(), now[i]); errs[i] == nil {
			errs[i] = g.Barrier(context.Background())
			g.Close()
		}
	})
	if err := errors.Join(errs...); err != nil {
		t.Error(err)
	}
	if err := <-oldDone; !errors.Is(err, context.Canceled) || !strings.Contains(err.Error(), "stopped while ranks [1] were still missing") {
		t.Errorf("Join() on the previous attempt's rank 0 returned %v, want a cancellation that names the missing rank 1", err)
	}
}

// TestJoinReturnsWhenContextIsCanceled cancels rank 1 while rank 0 is still waiting for other
// ranks. A task that is being stopped must not have to wait for rank 0's timeout.
func TestJoinReturnsWhenContextIsCanceled(t *testing.T) {
	t.Parallel()
	configs := newGroupConfigs(t, 3)
	configs[1].JoinWithin = time.Hour
	conf, err := newAttemptTLSConfig(configs[0])
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	member := make(chan error, 1)
	go func() {
		_, err := Join(ctx, configs[1])
		member <- err
	}()
	raw, err := configs[0].Listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer raw.Close()
	if _, h, err := serverHandshake(ctx, configs[0], conf, raw); err != nil || h.Rank != 1 {
		t.Fatalf("serverHandshake() = %+v, %v, want rank 1", h, err)
	}
	cancel()
	if err := wait.Receive(t, "Join() on rank 1 to return", member, nil); !errors.Is(err, context.Canceled) {
		t.Errorf("Join() on rank 1 returned %v, want context.Canceled", err)
	}
}

func TestJoinTimeoutNamesMissingRank(t *testing.T) {
	t.Parallel()
	configs := newGroupConfigs(t, 4)
	for i := range configs {
		configs[i].JoinWithin = 3 * time.Second
	}
	errs := make([]error, 4)
	runConcurrently(4, func(i int) {
		if i != 2 {
			_, errs[i] = Join(context.Background(), configs[i])
		}
	})
	want := "rank 0 cannot join job charlm-1 (epoch 1): ranks [2] did not connect within 3s"
	if errs[0] == nil || errs[0].Error() != want {
		t.Errorf("Join() on rank 0 returned %v, want %q", errs[0], want)
	}
	for _, i := range []int{1, 3} {
		if errs[i] == nil {
			t.Errorf("Join() on rank %d succeeded although rank 2 is missing, want an error", i)
		}
	}
}

func TestConfigIsReadFromTaskEnv(t *testing.T) {
	keyFile := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(keyFile, []byte(hex.EncodeToString(testKey(3))+"\n"), 0o400); err != nil {
		t.Fatal(err)
	}
	short := filepath.Join(t.TempDir(), "short")
	if err := os.WriteFile(short, []byte("abcd"), 0o400); err != nil {
		t.Fatal(err)
	}
	full := map[string]string{"RANK": "1", "WORLD_SIZE": "4", "MASTER_ADDR": "10.0.0.1", "MASTER_PORT": "20000",
		"LLMOS_JOB_ID": "charlm-1", "LLMOS_EPOCH": "3", "LLMOS_ATTEMPT_KEY_FILE": keyFile}
	for _, c := range []struct {
		name   string
		change map[string]string
		want   string // part of the error, or empty for success
	}{
		{"complete", nil, ""},
		{"rank outside", map[string]string{"RANK": "4"}, "invalid rank 4 for world size 4: must be from 0 to 3"},
		{"not a number", map[string]string{"RANK": "x", "MASTER_PORT": "0"},
			"the environment variables that identify the rank are missing or invalid: RANK is \"x\", but must be a number from 0 to 1023\nMASTER_PORT is \"0\", but must be a number from 1 to 65535"},
		{"no job", map[string]string{"LLMOS_JOB_ID": "", "LLMOS_EPOCH": ""}, "the environment variables that identify the rank are missing or invalid: LLMOS_JOB_ID is not set\nLLMOS_EPOCH is not set"},
		{"short key", map[string]string{"LLMOS_ATTEMPT_KEY_FILE": short}, "does not contain a hex-encoded key of 32 bytes"},
		{"by hand", map[string]string{"RANK": "", "WORLD_SIZE": ""}, ""},
		{"world of one", map[string]string{"RANK": "0", "WORLD_SIZE": "1", "MASTER_ADDR": "", "MASTER_PORT": "", "LLMOS_ATTEMPT_KEY_FILE": ""}, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			for name, value := range full {
				t.Setenv(name, value)
			}
			for name, value := range c.change {
				t.Setenv(name, value)
			}
			got, err := FromEnv()
			if c.want == "" {
				if err != nil {
					t.Fatal(err)
				}
				if c.name == "complete" && (got.Rank != 1 || got.World != 4 || got.Epoch != 3 || got.Job != "charlm-1" || got.MasterPort != 20000 || len(got.Key) != 32) {
					t.Errorf("FromEnv() = %+v, want rank 1 of 4 of job charlm-1, epoch 3, port 20000 and a 32-byte key", got)
				}
				return
			}
			if err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("FromEnv() returned %v, want an error that contains %q", err, c.want)
			}
		})
	}
}
