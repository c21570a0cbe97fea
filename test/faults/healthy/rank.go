package main

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"time"
)

const (
	stepTime           = 250 * time.Millisecond
	saveSteps          = 20
	maxConnectAttempts = 600
)

// After each step, rank 0 sends the other ranks a one-byte command. The default is cmdContinue. If
// the gang's directory contains evaluateFile or finishFile, the command is the first letter of that
// file name.
const (
	cmdContinue  = 'g'
	evaluateFile = "evaluate"
	finishFile   = "finish"
)

// runRank runs training steps in lockstep with the other ranks. Like a collective operation, it
// waits for them without a timeout. It appends one byte per step to a file for its attempt and rank
// in the gang's directory.
func runRank(dir string) error {
	rank, _ := strconv.Atoi(os.Getenv("RANK"))
	peers, err := connectRanks(rank)
	if err != nil {
		return err
	}
	diary, err := os.OpenFile(filepath.Join(dir, fmt.Sprintf("e%s.r%d", os.Getenv("LLMOS_EPOCH"), rank)), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	for step := 1; ; step++ {
		time.Sleep(stepTime)
		next, err := barrier(rank, peers, dir)
		if err != nil || next == finishFile[0] {
			return err
		}
		if _, err := diary.Write([]byte{'.'}); err != nil {
			return err
		}
		if rank != 0 {
			continue
		}
		fmt.Printf("@llmos step=%d\n", step)
		if next == evaluateFile[0] {
			fmt.Println("@llmos evaluating")
			for fileExists(dir, evaluateFile) {
				time.Sleep(stepTime)
			}
		} else if step%saveSteps == 0 {
			fmt.Println("@llmos saving")
			if err := os.WriteFile("state", []byte(strconv.Itoa(step)), 0o644); err != nil {
				return err
			}
		}
	}
}

// connectRanks connects rank 0 to all other ranks.
func connectRanks(rank int) (peers []net.Conn, err error) {
	addr := net.JoinHostPort(os.Getenv("MASTER_ADDR"), os.Getenv("MASTER_PORT"))
	if rank != 0 {
		for range maxConnectAttempts {
			if c, err := net.Dial("tcp", addr); err == nil {
				return []net.Conn{c}, nil
			}
			time.Sleep(stepTime / 5)
		}
		return nil, errors.New("cannot connect to rank 0")
	}
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, err
	}
	defer l.Close()
	for world, _ := strconv.Atoi(os.Getenv("WORLD_SIZE")); len(peers) < world-1; {
		c, err := l.Accept()
		if err != nil {
			return nil, err
		}
		peers = append(peers, c)
	}
	return peers, nil
}

// barrier waits until all ranks have completed the step and returns rank 0's command.
func barrier(rank int, peers []net.Conn, dir string) (byte, error) {
	word := []byte{cmdContinue}
	if rank != 0 {
		_, err := peers[0].Write(word)
		if err == nil {
			_, err = io.ReadFull(peers[0], word)
		}
		return word[0], err
	}
	for _, c := range peers {
		if _, err := io.ReadFull(c, word); err != nil {
			return 0, err
		}
	}
	for _, file := range []string{evaluateFile, finishFile} {
		if fileExists(dir, file) {
			word[0] = file[0]
		}
	}
	for _, c := range peers {
		if _, err := c.Write(word); err != nil {
			return 0, err
		}
	}
	return word[0], nil
}

func fileExists(dir, file string) bool {
	_, err := os.Stat(filepath.Join(dir, file))
	return err == nil
}
