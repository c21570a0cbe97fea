package batch

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"os"
	"slices"
)

// validateInput validates the input file in the same way as Run. longestLine is the size of the
// longest request in bytes.
func validateInput(cfg Config) (requests, longestLine int, err error) {
	in, all, err := openAndScanInput(context.Background(), &cfg)
	if err != nil {
		return 0, 0, err
	}
	return len(all.ids), all.longestLine, in.Close()
}

// requestError is the error that is recorded for a request without a response.
type requestError struct {
	Code    string `json:"code"`
	Message string `json:"message"`
}

// splitOutput splits a result file into OpenAI's two files: successful results go to good, and all
// other results go to bad. Each request without a result is written to bad with reason as the
// error. splitOutput returns the final counts.
func splitOutput(cfg Config, good, bad io.Writer, reason requestError) (p Progress, err error) {
	in, all, err := openAndScanInput(context.Background(), &cfg)
	if err != nil {
		return p, err
	}
	defer in.Close()
	p.Requests = len(all.ids)
	okWriter, errWriter := bufio.NewWriter(good), bufio.NewWriter(bad)
	if err := splitRecordedResults(cfg.Output, all.ids, &p, okWriter, errWriter); err != nil {
		return p, err
	}
	lines := json.NewEncoder(errWriter)
	for _, id := range slices.SortedFunc(maps.Keys(all.ids), func(a, b string) int { return all.ids[a] - all.ids[b] }) {
		if err := lines.Encode(resultLine{ID: resultIDFor(id), CustomID: id, Error: reason}); err != nil {
			return p, err
		}
		p.Failed++
	}
	return p, errors.Join(okWriter.Flush(), errWriter.Flush())
}

// splitRecordedResults copies each result in path to good or bad, updates p, and deletes the
// result's custom ID from left.
func splitRecordedResults(path string, left map[string]int, p *Progress, good, bad *bufio.Writer) error {
	out, err := os.Open(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil // the batch ended before sending any request
	}
	if err != nil {
		return err
	}
	defer out.Close()
	for l := newLineReader(out); ; {
		line, err := l.next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		a, err := parseResultLine(line)
		if err != nil || left[a.CustomID] == 0 {
			continue // truncated line or duplicate result
		}
		delete(left, a.CustomID)
		to := bad
		if a.succeeded() {
			to = good
			p.Succeeded++
			p.addTokenUsage(a.tokenUsage())
		} else {
			p.Failed++
		}
		if _, err := to.Write(append(line, '\n')); err != nil {
			return err
		}
	}
}
