package collective

import (
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"time"
)

const (
	defaultStallTimeout = 2 * time.Minute
	maxLostAfterMillis  = 1 << 40 // keeps the timeouts within the range of time.Duration
	keyBytes            = 32
	maxJobIDBytes       = 256
)

// Config identifies a group and this process's rank in the group.
type Config struct {
	Job        string
	Epoch      uint64
	Rank       int
	World      int
	Also       []int         // higher ranks that this rank is the proxy for, ascending; they do not connect themselves
	MasterAddr string        // host of rank 0
	MasterPort int           // port on which rank 0 listens
	Key        []byte        // the 32-byte attempt key; not needed if World is 1
	Listener   net.Listener  // optional listener for rank 0, used instead of MasterAddr and MasterPort; Join closes it
	JoinWithin time.Duration // timeout for all ranks to join; 0 means Stall, but at least 2 minutes
	Stall      time.Duration // timeout for a late or unreachable rank during a collective; 0 means 2 minutes
}

// FromEnv builds a Config from a task's environment variables: RANK, WORLD_SIZE, MASTER_ADDR,
// MASTER_PORT, LLMOS_JOB_ID, LLMOS_EPOCH and LLMOS_ATTEMPT_KEY_FILE, the path of the key. If
// neither RANK nor WORLD_SIZE is set, as for a program started by hand, the result is a group of
// one rank. The error names every missing or invalid variable.
//
// If the job sets lost_after, Stall is 2 minutes plus that time, from LLMOS_LOST_AFTER_MS. A
// collective therefore survives every network outage that the job tolerates.
func FromEnv() (Config, error) {
	if os.Getenv("RANK") == "" && os.Getenv("WORLD_SIZE") == "" {
		return Config{Job: "local", World: 1}, nil
	}
	e := &envReader{}
	c := Config{Job: os.Getenv("LLMOS_JOB_ID"), Rank: e.requireInt("RANK", 0, WorldMax-1), World: e.requireInt("WORLD_SIZE", 1, WorldMax)}
	if c.World > 1 {
		e.requireString("LLMOS_JOB_ID")
		c.MasterAddr, c.MasterPort = e.requireString("MASTER_ADDR"), e.requireInt("MASTER_PORT", 1, 65535)
		c.Key = e.readKeyFile("LLMOS_ATTEMPT_KEY_FILE")
	}
	if c.World > 1 || os.Getenv("LLMOS_EPOCH") != "" {
		c.Epoch = uint64(e.requireInt("LLMOS_EPOCH", 0, 1<<62))
	}
	if os.Getenv("LLMOS_LOST_AFTER_MS") != "" {
		lostAfter := time.Duration(e.requireInt("LLMOS_LOST_AFTER_MS", 0, maxLostAfterMillis)) * time.Millisecond
		c.Stall = defaultStallTimeout + lostAfter
	}
	if c.Job == "" {
		c.Job = "local"
	}
	if err := errors.Join(e.errs...); err != nil {
		return Config{}, fmt.Errorf("the environment variables that identify the rank are missing or invalid: %w", err)
	}
	return c, c.validate()
}

// envReader reads environment variables and accumulates the errors.
type envReader struct{ errs []error }

func (e *envReader) requireString(name string) string {
	v := os.Getenv(name)
	if v == "" {
		e.errs = append(e.errs, fmt.Errorf("%s is not set", name))
	}
	return v
}

func (e *envReader) requireInt(name string, lower, upper int) int {
	v := e.requireString(name)
	if v == "" {
		return lower
	}
	n, err := strconv.Atoi(v)
	if err != nil || n < lower || n > upper {
		e.errs = append(e.errs, fmt.Errorf("%s is %q, but must be a number from %d to %d", name, v, lower, upper))
		return lower
	}
	return n
}

func (e *envReader) readKeyFile(name string) []byte {
	path := e.requireString(name)
	if path == "" {
		return nil
	}
	text, err := os.ReadFile(path)
	if err != nil {
		e.errs = append(e.errs, fmt.Errorf("%s: %w", name, err))
		return nil
	}
	key, err := hex.DecodeString(strings.TrimSpace(string(text)))
	if err != nil || len(key) != keyBytes {
		// Never include the file's contents in the error, because the key is secret.
		e.errs = append(e.errs, fmt.Errorf("%s: %s does not contain a hex-encoded key of %d bytes", name, path, keyBytes))
		return nil
	}
	return key
}

// validate returns an error if c cannot describe a group.
func (c Config) validate() error {
	switch {
	case c.World < 1 || c.World > WorldMax:
		return fmt.Errorf("invalid world size %d: must be from 1 to %d", c.World, WorldMax)
	case c.Rank < 0 || c.Rank >= c.World:
		return fmt.Errorf("invalid rank %d for world size %d: must be from 0 to %d", c.Rank, c.World, c.World-1)
	case len(c.Job) > maxJobIDBytes:
		return fmt.Errorf("the job ID is %d bytes long; the limit is %d", len(c.Job), maxJobIDBytes)
	case c.World > 1 && len(c.Key) != keyBytes:
		return fmt.Errorf("the attempt key is %d bytes long, expected %d", len(c.Key), keyBytes)
	case c.World > 1 && c.MasterAddr == "":
		return errors.New("the address of rank 0 is empty")
	}
	return c.validateProxiedRanks(c.Rank, c.Also)
}

// validateProxiedRanks checks that the ranks in also are ascending, above rank and below the world
// size.
func (c Config) validateProxiedRanks(rank int, also []int) error {
	last := rank
	for _, r := range also {
		if r <= last || r >= c.World {
			return fmt.Errorf("rank %d cannot represent ranks %v: the ranks must be in ascending order and less than %d", rank, also, c.World)
		}
		last = r
	}
	return nil
}

func (c Config) joinTimeout() time.Duration {
	if c.JoinWithin > 0 {
		return c.JoinWithin
	}
	return max(c.Stall, defaultStallTimeout)
}

func (c Config) stallTimeout() time.Duration {
	if c.Stall > 0 {
		return c.Stall
	}
	return defaultStallTimeout
}

// describeAttempt returns the job and epoch for use in error messages.
func (c Config) describeAttempt() string { return fmt.Sprintf("job %s (epoch %d)", c.Job, c.Epoch) }
