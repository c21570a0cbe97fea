package jobhistory

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
)

type generator struct {
	*rand.Rand
	History
}

func pick[T any](g *generator, choices ...T) T { return choices[g.IntN(len(choices))] }

func (g *generator) oneIn(n int) bool { return g.IntN(n) == 0 }

func (g *generator) add(action string, rank int, option string) {
	g.Steps = append(g.Steps, Step{action, rank, option})
}

func (g *generator) anyRank() int { return g.IntN(g.Job.Ranks) }

// Generate returns the history of a seed. It has three or four attempts.
func Generate(seed uint64) History {
	g := &generator{Rand: rand.New(rand.NewPCG(seed, 0))}
	g.drawJob()
	attempts := 3 + g.IntN(2)
	for attempt := 1; attempt < attempts; attempt++ {
		g.drawWork(attempt)
		fault := pick(g, actCrash, actCrash, actCrashHost, actDrain, actContinue)
		g.add(fault, g.anyRank(), pick(g, "", "", "save", "alone", "half"))
	}
	g.drawWork(attempts)
	g.drawEnd()
	return g.History
}

func (g *generator) drawJob() {
	j := &g.Job
	j.Ranks = pick(g, 1, 2, 2, 3, 3)
	j.Workdir = pick(g, Private, Private, Uploaded, Shared)
	j.Layout = pick(g, Dirs, Dirs, Flat)
	j.Keep = pick(g, 2, 30, 30)
	j.Each = j.Ranks > 1 && g.oneIn(4)
	j.Memory = j.Workdir != Shared && g.oneIn(5)
	j.Shell = j.Ranks == 1 && j.Workdir != Shared && !j.Memory && g.oneIn(2)
}

// drawWork adds the steps of one attempt, without its end.
func (g *generator) drawWork(attempt int) {
	if attempt == 1 {
		if g.Job.Each && g.oneIn(3) {
			g.add(actCrash, g.anyRank(), "half")
		}
		for range 2 + g.IntN(3) {
			g.add(actSave, 0, "")
		}
	}
	editor := pick(g, 0, g.anyRank())
	for range g.IntN(7) {
		switch g.IntN(10) {
		case 0, 1:
			g.add(actSave, g.anyRank(), pick(g, "", "", "late"))
		case 2:
			g.add(actSaveAlone, pick(g, 0, g.anyRank()), pick(g, "final", "best", "eval"))
		case 3:
			g.add(actWrite, g.anyRank(), pick(g, "side", "result"))
		case 4, 5, 6:
			edit := pick(g, actRemove, actRemove, actRemoveFile, actRenameFile, actRename, actMove, actChmod)
			g.add(edit, editor, pick(g, "", "numbered"))
		case 7, 8:
			g.add(actTrain, 0, "")
		case 9:
			g.add(pick(g, actCrashAgent, actCrashServers), g.anyRank(), "")
		}
	}
}

func (g *generator) drawEnd() {
	if g.oneIn(2) {
		g.add(actExit, g.anyRank(), "")
	}
	if g.oneIn(4) {
		g.add(actSave, 0, "")
	}
	if g.oneIn(2) {
		g.add(actSaveAlone, pick(g, 0, g.anyRank()), "final")
	}
	if g.oneIn(3) {
		g.add(actWrite, g.anyRank(), pick(g, "side", "result"))
	}
	g.add(pick(g, actFinish, actFinish, actStop), g.anyRank(), pick(g, "", "", "", "half"))
}

// Named is a history with the name of its subtest.
type Named struct {
	Name string
	History
}

// Select returns the histories that the environment asks for, or else those of the fixed seeds.
func Select(t testing.TB, fixedSeeds ...uint64) (histories []Named) {
	t.Helper()
	if file := os.Getenv("LLMOS_HISTORY"); file != "" {
		return []Named{Load(t, file)}
	}
	seeds := fixedSeeds
	if seed, found := numberFromEnv(t, "LLMOS_HISTORY_SEED"); found {
		seeds = []uint64{seed}
	} else if count, found := numberFromEnv(t, "LLMOS_HISTORIES"); found {
		seeds = nil
		for range count {
			seeds = append(seeds, uint64(rand.Uint32()))
		}
	}
	for _, seed := range seeds {
		histories = append(histories, Named{fmt.Sprint("seed-", seed), Generate(seed)})
	}
	return histories
}

func numberFromEnv(t testing.TB, name string) (n uint64, found bool) {
	t.Helper()
	text := os.Getenv(name)
	if text == "" {
		return 0, false
	}
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		t.Fatalf("invalid %s: %v", name, err)
	}
	return n, true
}

// Load returns the history in a file.
func Load(t testing.TB, file string) Named {
	t.Helper()
	script, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	h, err := Parse(string(script))
	if err != nil {
		t.Fatalf("%s: %v", file, err)
	}
	return Named{filepath.Base(file), h}
}

// Shrink deletes the steps without which a history still fails.
func Shrink(h History, fails func(History) bool) History {
	for isShorter := true; isShorter; {
		isShorter = false
		for i := len(h.Steps) - 1; i >= 0; i-- {
			shorter := History{h.Job, slices.Delete(slices.Clone(h.Steps), i, i+1)}
			if fails(shorter) {
				h = shorter
				isShorter = true
			}
		}
	}
	return h
}
