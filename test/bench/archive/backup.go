package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/test/bench/stats"
)

const (
	rounds        = 7 // each round has one phase without a backup and one with
	phaseDuration = 3 * time.Second
	submitters    = 8
)

// measureBackup measures a backup and its effect on the submission rate.
func (r *results) measureBackup(ctx context.Context, cl *client.Client) error {
	var took, usual, during []float64
	for n := range rounds {
		alone, err := measureSubmitRate(ctx, cl, fmt.Sprintf("usual%d", n))
		if err != nil {
			return err
		}
		saving, enough := context.WithCancel(ctx)
		saved := make(chan error, 1)
		go func() { // take backups back to back until the phase ends
			for saving.Err() == nil {
				begun := time.Now()
				size, err := backup(saving, cl)
				if err != nil && saving.Err() == nil {
					saved <- err
					return
				}
				if err == nil {
					took, r.BackupMiB = append(took, time.Since(begun).Seconds()), float64(size*10>>20)/10
				}
			}
			saved <- nil
		}()
		beside, err := measureSubmitRate(ctx, cl, fmt.Sprintf("saved%d", n))
		enough()
		if err = errors.Join(err, <-saved); err != nil {
			return err
		}
		usual, during = append(usual, alone), append(during, beside)
		fmt.Fprintf(os.Stderr, "%.0f submits a second, and %.0f during a backup\n", alone, beside)
	}
	begun := time.Now() // one more backup without load, which always runs to completion
	if _, err := backup(ctx, cl); err != nil {
		return err
	}
	took = append(took, time.Since(begun).Seconds())
	r.BackupTook, r.Submits, r.InBackup = stats.Median(took), stats.Median(usual), stats.Median(during)
	return nil
}

// backup takes a backup, discards the data and returns the size.
func backup(ctx context.Context, conn grpc.ClientConnInterface) (size int64, err error) {
	stream, err := pb.NewRecoveryServiceClient(conn).Backup(ctx, &pb.BackupRequest{})
	for err == nil {
		var chunk *pb.BackupChunk
		chunk, err = stream.Recv()
		size += int64(len(chunk.GetData()))
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return size, err
}

// measureSubmitRate submits jobs concurrently for phaseDuration and returns the submissions per
// second. It stops the jobs afterwards.
func measureSubmitRate(ctx context.Context, cl *client.Client, name string) (rate float64, err error) {
	var people sync.WaitGroup
	var count atomic.Int64
	made, failed := make([][]string, submitters), make([]error, submitters)
	begun := time.Now()
	for p := range submitters {
		people.Go(func() {
			for time.Since(begun) < phaseDuration && failed[p] == nil {
				var job *pb.SubmitJobResponse
				own := fmt.Sprintf("%s-%d", name, count.Add(1))
				job, failed[p] = cl.SubmitJob(ctx, &pb.SubmitJobRequest{RequestId: "r-" + own, Spec: &pb.JobSpec{Name: own,
					Roles: []*pb.RoleSpec{{Name: "worker", Count: 1, Command: []string{"true"}, Resources: &pb.Resources{Gpus: devices}}}}})
				made[p] = append(made[p], job.GetJobId())
			}
		})
	}
	people.Wait()
	rate = float64(count.Load()) / time.Since(begun).Seconds()
	for p := range submitters {
		people.Go(func() {
			for _, id := range made[p] {
				if failed[p] == nil {
					_, failed[p] = cl.StopJob(ctx, &pb.StopJobRequest{JobId: id})
				}
			}
		})
	}
	people.Wait()
	return rate, errors.Join(failed...)
}
