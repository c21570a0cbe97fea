package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"llmos/transport"
	"llmos/transport/swarm"
)

const (
	progressInterval        = 100 * time.Millisecond
	initialProgressInterval = time.Millisecond // polling interval until the fetch has started and can accept sources
)

// relayProgress is a progress report that a relay prints as one line of JSON.
type relayProgress struct {
	Done    int64    `json:"done"`  // bytes of chunks in the local store
	Moved   int64    `json:"moved"` // bytes of chunks that this process downloaded
	Rate    float64  `json:"rate"`
	Failing []string `json:"failing,omitempty"`
	Seconds float64  `json:"s,omitempty"` // total fetch time; set only when the fetch has ended
}

// relayMain implements "peer relay NAME ADDRESS FILE DIR", which acts as one agent in a one-to-many
// transfer. The first line on standard input starts the fetch of FILE's content. Each later line
// lists the sources to use, as NODE=ADDRESS fields. The relay serves its chunks to other nodes
// until it is killed.
func relayMain(args []string) error {
	if len(args) != 4 {
		return errors.New("give name, address, file and folder")
	}
	id, addr, file, dir := args[0], args[1], args[2], args[3]
	d, err := readDigest(file)
	if err != nil {
		return err
	}
	m, err := newEndpoint(filepath.Join(filepath.Dir(file), caFile), filepath.Join(dir, "store"), id)
	if err != nil {
		return err
	}
	port, err := transport.Listen(addr, m.creds, m.swarm.Log)
	if err != nil {
		return err
	}
	ctx := context.Background()
	l := port.Listener(transport.ProtoBulk)
	served := make(chan error, 2)
	go func() { served <- port.Serve() }()
	go func() { served <- m.swarm.Serve(ctx, l) }()
	ticket, err := m.signTicket(d, id, contentKeys["llmos"])
	if err != nil {
		return err
	}
	fmt.Println("ready")
	routes := bufio.NewScanner(os.Stdin)
	if !routes.Scan() {
		return errors.New("nobody said that it may begin")
	}
	began := time.Now()
	fetched := make(chan error, 1)
	go func() {
		fetched <- m.swarm.Fetch(ctx, swarm.FetchRequest{Ticket: ticket})
	}()
	go func() {
		for routes.Scan() {
			m.swarm.UpdateSources(d, parseSources(routes.Text()), nil)
		}
	}()
	if err := m.printProgress(fetched, began); err != nil {
		return err
	}
	return <-served
}

// printProgress periodically prints the progress of the fetch until the fetch ends.
func (e *endpoint) printProgress(fetched <-chan error, began time.Time) error {
	out := json.NewEncoder(os.Stdout)
	tick := time.NewTicker(initialProgressInterval)
	defer tick.Stop()
	var last relayProgress
	for {
		select {
		case err := <-fetched:
			last.Seconds = time.Since(began).Seconds()
			return errors.Join(err, out.Encode(last))
		case <-tick.C:
			for _, p := range e.swarm.FetchProgress() {
				tick.Reset(progressInterval)
				last = relayProgress{Done: p.Done, Moved: p.Moved, Rate: p.Rate, Failing: p.Failing}
				if err := out.Encode(last); err != nil {
					return err
				}
			}
		}
	}
}

func parseSources(line string) (out []swarm.Source) {
	for _, word := range strings.Fields(line) {
		id, addr, _ := strings.Cut(word, "=")
		out = append(out, swarm.Source{NodeID: id, Addr: addr})
	}
	return out
}
