package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"time"

	"llmos/test/bench/stats"
	"llmos/transport"
	"llmos/transport/codec"
)

// benchCostModel evaluates the codec cost model. It sends weights from memory to memory, first with
// automatic codec selection and then with each codec forced in turn, and compares the measured
// throughput with the prediction.
func benchCostModel(ctx context.Context, l *testbed) (any, error) {
	report := map[string]map[string]any{}
	for _, kind := range []string{"bf16", "fp32", "noise"} {
		if !isSelected(l.contents, kind) {
			continue
		}
		report[kind] = map[string]any{}
		for _, k := range links {
			if !isSelected(l.links, k.name) {
				continue
			}
			file, err := l.contentFile(kind, k.mib<<20)
			if err != nil {
				return nil, err
			}
			if err := l.setRateLimits(2, k.mbit); err != nil {
				return nil, err
			}
			v, err := l.compareCodecs(ctx, file)
			if err != nil {
				return nil, fmt.Errorf("%s over %s: %w", kind, k.name, err)
			}
			fmt.Printf("  %-5s %-9s %s\n", kind, k.name, v)
			report[kind][k.name] = map[string]any{"chosen": v.Chosen.String(), "best": v.Best().String(), "lost": v.Regret()}
		}
	}
	return report, nil
}

const autoCodec = "auto"

// codecResult is the JSON that the sender prints after a transfer: the measured throughput in bytes
// per second, the codec that automatic selection chose last, and the cost model's predictions.
type codecResult struct {
	Rate      float64
	Chosen    codec.Codec
	Predicted codec.Predictions
}

func (ts *testbed) compareCodecs(ctx context.Context, file string) (*selectionReport, error) {
	ways := []string{autoCodec, codec.Plain.String(), codec.Zstd.String(), codec.Huff.String(), codec.Pack.String()}
	rates := map[string][]float64{}
	v := &selectionReport{}
	for range ts.rounds {
		for _, way := range ways {
			c, err := ts.measureCodec(ctx, file, way)
			if err != nil {
				return nil, fmt.Errorf("codec %s: %w", way, err)
			}
			rates[way] = append(rates[way], c.Rate)
			if way == autoCodec {
				v.Chosen, v.Predicted = c.Chosen, c.Predicted
			}
		}
	}
	v.ChosenRate = stats.Median(rates[autoCodec])
	for _, c := range []codec.Codec{codec.Plain, codec.Zstd, codec.Huff, codec.Pack} {
		v.Measured[c] = stats.Median(rates[c.String()])
	}
	return v, nil
}

func (ts *testbed) measureCodec(ctx context.Context, file, way string) (c codecResult, err error) {
	addr := fmt.Sprintf("%s:%d", hostIP(1), peerPort)
	stop, err := startServer(hostCommand(1, selfPath, "peer", "decode", addr, "-"))
	if err != nil {
		return c, err
	}
	defer stop()
	out, err := runForOutput(ctx, hostCommand(0, selfPath, "peer", "encode", addr, file, way))
	if err != nil {
		return c, err
	}
	return c, json.Unmarshal([]byte(out), &c)
}

const chunkHeaderBytes = 9 // size of the header that precedes each chunk

// encodeMain implements "peer encode ADDRESS FILE CODEC", which encodes the file's chunks and sends
// them to ADDRESS.
func encodeMain(args []string) error {
	data, err := os.ReadFile(args[1])
	if err != nil {
		return err
	}
	f, err := os.Open(args[1])
	if err != nil {
		return err
	}
	defer f.Close()
	spans := codec.DetectLayout(f, int64(len(data)))
	s := &codecSender{codecName: args[2]}
	runtime.LockOSThread()
	s.selector = codec.NewSelector()
	if s.conn, err = net.Dial("tcp", args[0]); err != nil {
		return err
	}
	defer s.conn.Close()
	began := time.Now()
	if err := s.send(data, spans); err != nil {
		return err
	}
	if _, err := s.conn.Read(make([]byte, 1)); err != nil { // wait until the receiver acknowledges the whole file
		return err
	}
	s.result.Rate = float64(len(data)) / time.Since(began).Seconds()
	if s.result.Predicted, err = s.predict(spans[len(spans)-1], data); err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(s.result)
}

type codecSender struct {
	codecName string
	conn      net.Conn
	selector  *codec.Selector
	result    codecResult
}

// defaultGoodput is the rate, in bytes per second, that package swarm assumes for a connection that
// has not delivered any data yet.
const defaultGoodput = 125e6

// linkStats returns the current statistics of the sender's connection. The sender and the receiver
// share this machine's cores.
func (s *codecSender) linkStats() codec.LinkStats {
	goodput := transport.TCPDeliveryRate(s.conn)
	if goodput == 0 {
		goodput = defaultGoodput
	}
	return codec.LinkStats{Goodput: goodput, IdleCores: runtime.NumCPU(), SharedCores: true}
}

// predict returns the cost model's throughput prediction for every codec. The prediction uses the
// compression ratios of one sample chunk and the encoding rates observed so far.
func (s *codecSender) predict(span codec.Span, data []byte) (codec.Predictions, error) {
	var (
		encoder codec.Encoder
		sizes   codec.CompressionRatios
	)
	raw := data[span.Offset:min(span.Offset+codec.MaxChunkBytes, span.Offset+span.Size)]
	for c := range sizes {
		sizes[c] = 1
		if codec.Codec(c) == codec.Plain || codec.Codec(c) == codec.Delta {
			continue
		}
		out, _, err := encoder.Encode(nil, codec.Codec(c), span.DType, raw)
		if err != nil {
			return codec.Predictions{}, err
		}
		sizes[c] = float64(len(out)) / float64(len(raw))
	}
	return codec.PredictThroughput(s.linkStats(), &s.selector.Rates, span.DType, sizes), nil
}

// send encodes in one goroutine and writes in another, like a swarm source.
func (s *codecSender) send(data []byte, spans []codec.Span) error {
	ready, free := make(chan []byte, 4), make(chan []byte, 6)
	for range cap(free) {
		free <- make([]byte, 0, codec.MaxChunkBytes+chunkHeaderBytes)
	}
	failed := make(chan error, 1)
	go func() {
		defer close(ready)
		failed <- s.encode(data, spans, ready, free)
	}()
	for b := range ready {
		if _, err := s.conn.Write(b); err != nil {
			return err
		}
		free <- b
	}
	return errors.Join(<-failed, s.conn.(*net.TCPConn).CloseWrite())
}

func (s *codecSender) encode(data []byte, spans []codec.Span, ready chan<- []byte, free <-chan []byte) error {
	runtime.LockOSThread()
	var encoder codec.Encoder
	for _, span := range spans {
		for at := span.Offset; at < span.Offset+span.Size; at += codec.MaxChunkBytes {
			raw := data[at:min(at+codec.MaxChunkBytes, span.Offset+span.Size)]
			way, err := s.selectCodec(span.DType, raw)
			if err != nil {
				return err
			}
			began := threadCPUTime()
			out, used, err := encoder.Encode((<-free)[:chunkHeaderBytes], way, span.DType, raw)
			if err != nil {
				return err
			}
			s.selector.ObserveEncode(used, span.DType, len(raw), len(out)-chunkHeaderBytes, threadCPUTime()-began)
			putChunkHeader(out, used, span.DType, len(raw))
			ready <- out
		}
	}
	return nil
}

func (s *codecSender) selectCodec(t codec.DType, raw []byte) (codec.Codec, error) {
	if s.codecName != autoCodec {
		for c := codec.Plain; c <= codec.Pack; c++ {
			if c.String() == s.codecName {
				return c, nil
			}
		}
		return 0, fmt.Errorf("no codec is called %q", s.codecName)
	}
	c, err := s.selector.Select(s.linkStats(), t, nil, raw)
	s.result.Chosen = c
	return c, err
}

// decodeMain implements "peer decode ADDRESS -", which accepts one connection and decodes the
// chunks received on it. The second argument is ignored.
func decodeMain(args []string) error {
	l, err := net.Listen("tcp", args[0])
	if err != nil {
		return err
	}
	fmt.Println("ready")
	conn, err := l.Accept()
	if err != nil {
		return err
	}
	defer conn.Close()
	var decoder codec.Decoder
	in, raw := bufio.NewReaderSize(conn, 256<<10), make([]byte, codec.MaxChunkBytes)
	for {
		used, t, size, body, err := readChunk(in)
		if err != nil {
			return err
		}
		if body == nil {
			_, err := conn.Write([]byte{1})
			return err
		}
		if err := decoder.Decode(raw[:size], used, t, body); err != nil {
			return err
		}
	}
}
