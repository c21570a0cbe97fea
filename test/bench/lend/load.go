package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"time"

	"llmos/proto/util/ctxtime"
)

// loadPattern is a request rate that alternates between quiet periods and surges. The pattern
// starts and ends with a quiet period.
type loadPattern struct {
	quietRate, surgeRate         float64       // requests per second
	quietDuration, surgeDuration time.Duration // duration of each quiet period and each surge
	surges                       int
}

func (p loadPattern) total() time.Duration {
	return time.Duration(p.surges)*(p.quietDuration+p.surgeDuration) + p.quietDuration
}

// surgeStart returns the time at which surge i starts.
func (p loadPattern) surgeStart(i int) time.Duration {
	return p.quietDuration + time.Duration(i)*(p.quietDuration+p.surgeDuration)
}
func (p loadPattern) surgeEnd(i int) time.Duration { return p.surgeStart(i) + p.surgeDuration }

// rate returns the requests per second at the given time.
func (p loadPattern) rate(at time.Duration) float64 {
	for i := range p.surges {
		if at >= p.surgeStart(i) && at < p.surgeEnd(i) {
			return p.surgeRate
		}
	}
	return p.quietRate
}

// requestResult is the outcome of one request.
type requestResult struct {
	at      time.Duration // scheduled send time, relative to the start of the load
	latency time.Duration
	err     error
}

// loadGenerator sends requests to a service in an open loop: the rate does not drop when the
// service falls behind.
type loadGenerator struct {
	url, key string
	client   http.Client

	mu   sync.Mutex
	done []requestResult
}

func (l *loadGenerator) run(ctx context.Context, w loadPattern) {
	began := time.Now()
	var requests sync.WaitGroup
	defer requests.Wait()
	for due := time.Duration(0); due < w.total(); {
		if ctxtime.Sleep(ctx, time.Until(began.Add(due))) != nil {
			return
		}
		requests.Go(func() {
			err := l.sendRequest(ctx)
			took := time.Since(began) - due
			l.mu.Lock()
			defer l.mu.Unlock()
			l.done = append(l.done, requestResult{at: due, latency: took, err: err})
		})
		due += time.Duration(float64(time.Second) / w.rate(due))
	}
}

func (l *loadGenerator) sendRequest(ctx context.Context) error {
	body := fmt.Appendf(nil, `{"model":%q,"prompt":"What is the answer?"}`, serviceName)
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, l.url+"/v1/completions", bytes.NewReader(body))
	if err != nil {
		return err
	}
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Authorization", "Bearer "+l.key)
	answer, err := l.client.Do(r)
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	if err == nil && answer.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", answer.Status, text)
	}
	return err
}

// latencyQuantile returns a latency quantile of the requests scheduled in [from, to), the number of
// those requests, and the number that failed.
func (l *loadGenerator) latencyQuantile(from, to time.Duration, quantile float64) (at time.Duration, requests, failed int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	var all []time.Duration
	for _, a := range l.done {
		if a.at < from || a.at >= to {
			continue
		}
		if a.err != nil {
			failed++
		}
		all = append(all, a.latency)
	}
	if len(all) == 0 {
		return 0, 0, 0
	}
	slices.Sort(all)
	return all[int(quantile*float64(len(all)-1))], len(all), failed
}
