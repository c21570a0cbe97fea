package inspectcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"strconv"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/proto/util/textfile"
	"llmos/server/usageforecast"
)

// Size limits for a --samples file.
const (
	maxSamples         = 2_000_000
	maxSampleFileBytes = 256 << 20
)

// usageSample is one measurement of a job's resource usage. The time is in seconds since the job
// started.
type usageSample struct {
	resource usageforecast.Resource
	seconds  float64
	value    float64
}

// sampleSource returns the samples of one job. The samples of each resource are in chronological
// order.
type sampleSource func(ctx context.Context) ([]usageSample, error)

// sampleColumns lists the columns of a --samples file.
var sampleColumns = []string{"seconds", "resource", "value"}

const sampleHint = "write each line as SECONDS,RESOURCE,VALUE, such as 30,memory,8e9; the resources are cpu (cores), memory, gpu_memory, disk (bytes) and scheduling"

// csvSampleSource returns a source that reads a CSV file with an optional header row.
func csvSampleSource(a *clibase.App, name string) sampleSource {
	return func(ctx context.Context) ([]usageSample, error) {
		f, err := a.OpenInputFile(ctx, clibase.InputFile{Name: name, Description: "samples file", MaxBytes: maxSampleFileBytes, Consequence: "no forecast was made", NotFoundHint: "set --samples to a CSV file; " + sampleHint})
		if err != nil {
			return nil, err
		}
		defer f.Close()
		return readSamplesCSV(name, f)
	}
}

// clusterSampleSource returns a source that fetches the agents' measurements of a job from the
// leader.
func clusterSampleSource(s *clibase.Session, job string) sampleSource {
	return func(ctx context.Context) ([]usageSample, error) {
		answer, err := s.GetForecast(ctx, &pb.GetForecastRequest{JobId: job})
		if err != nil {
			return nil, err
		}
		startMS := int64(math.MaxInt64)
		for _, series := range answer.Series {
			for _, p := range series.Samples {
				startMS = min(startMS, p.TimeMs)
			}
		}
		var out []usageSample
		for _, series := range answer.Series {
			resource, known := usageforecast.ParseResource(series.Resource)
			if !known {
				continue // a newer server may report additional resources
			}
			for _, p := range series.Samples {
				out = append(out, usageSample{resource: resource, seconds: float64(p.TimeMs-startMS) / 1000, value: p.Mean})
			}
		}
		if len(out) == 0 {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "there are no usage samples for job %s", job).
				Hint("samples exist only for jobs that have been running for about 10 seconds; to use your own measurements, set --samples FILE")
		}
		return out, nil
	}
}

// readSamplesCSV parses a --samples file. The first invalid row rejects the whole file, with an
// error that includes the line number.
func readSamplesCSV(name string, from io.Reader) ([]usageSample, error) {
	table, err := textfile.NewCSVReader(from, func(header []string) bool { return header[0] == sampleColumns[0] })
	if err != nil {
		return nil, sampleFileError(name, err)
	}
	var out []usageSample
	last := map[usageforecast.Resource]float64{}
	for {
		row, err := table.NextRow()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return nil, sampleFileError(name, err)
		}
		m, err := parseSampleRow(table, row, last)
		if err != nil {
			return nil, sampleFileError(name, fault.From(err).At("", table.Line()))
		}
		if len(out) == maxSamples {
			return nil, clibase.InvalidInputf("%s has more than %d samples", name, maxSamples).Hint("downsample the file, for example by removing every second sample")
		}
		last[m.resource] = m.seconds
		out = append(out, m)
	}
	if len(out) == 0 {
		return nil, clibase.InvalidInputf("%s has no samples", name).Hint(sampleHint)
	}
	return out, nil
}

// parseSampleRow parses and validates one row. last holds the time of the previous sample of each
// resource.
func parseSampleRow(table *textfile.CSVReader, row []string, last map[usageforecast.Resource]float64) (m usageSample, err error) {
	if len(row) != len(sampleColumns) {
		return m, clibase.InvalidInputf("the line has %s; expected 3", humanize.Plural(len(row), "field"))
	}
	resource, known := usageforecast.ParseResource(row[1])
	if !known {
		return m, clibase.InvalidInputf("unknown resource %q", row[1])
	}
	m.resource = resource
	for column, dest := range map[int]*float64{0: &m.seconds, 2: &m.value} {
		text, err := table.NormalizeNumber(row[column])
		if err != nil {
			return m, err
		}
		switch *dest, err = strconv.ParseFloat(text, 64); {
		case err != nil || math.IsNaN(*dest) || math.IsInf(*dest, 0):
			return m, clibase.InvalidInputf("%q is not a valid number", text)
		case *dest < 0:
			return m, clibase.InvalidInputf("invalid value %s: must not be negative", text)
		}
	}
	if before, seen := last[resource]; seen && m.seconds <= before {
		return m, clibase.InvalidInputf("sample times must increase, but %g s follows %g s for resource %s", m.seconds, before, resource)
	}
	return m, nil
}

// sampleFileError prefixes err with the file name and line number.
func sampleFileError(name string, err error) error {
	var inputErr *fault.Error
	if !errors.As(err, &inputErr) {
		return clibase.InputFile{Name: name, Description: "samples file"}.WrapReadError(err)
	}
	if line := inputErr.Fault.Line; line > 0 {
		name = fmt.Sprintf("%s:%d", name, line)
	}
	return clibase.InvalidInputf("%s: %s", name, inputErr.Fault.Message).At("samples", int(inputErr.Fault.Line)).Hint("%s", cmp.Or(inputErr.Fault.Hint, sampleHint))
}
