package jobhistory

import (
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"
	"time"
)

// This file converts the steps of a script to operations, and tells the oracle what each step promises.

var actions = map[string]func(*runner, Step){
	actSave:         (*runner).save,
	actSaveAlone:    (*runner).saveAlone,
	actWrite:        (*runner).write,
	actRemove:       (*runner).remove,
	actRemoveFile:   (*runner).editRestoredSave,
	actRenameFile:   (*runner).editRestoredSave,
	actRename:       (*runner).editRestoredSave,
	actMove:         (*runner).editRestoredSave,
	actChmod:        (*runner).chmod,
	actTrain:        (*runner).train,
	actExit:         (*runner).exit,
	actCrashAgent:   (*runner).crashAgent,
	actCrashServers: (*runner).crashServers,
	actCrash:        (*runner).crash,
	actCrashHost:    (*runner).crashHost,
	actDrain:        (*runner).drain,
	actContinue:     (*runner).continueJob,
	actStop:         (*runner).stop,
	actFinish:       (*runner).finish,
}

const (
	regularSeries = "step"
	lateRankDelay = 15 * time.Second
)

func (r *runner) nextNumber() int {
	r.lastNumber++
	return r.lastNumber
}

// nextWord returns a new name without digits, which llmos cannot take for a step.
func (r *runner) nextWord() string {
	n := r.nextNumber()
	return fmt.Sprintf("%c%c", 'a'+n/26%26, 'a'+n%26)
}

func writeOp(name, label string) Op { return Op{Kind: Write, Path: name, Label: label} }

func renameOp(from, to string) Op { return Op{Kind: Rename, Path: from, To: to} }

// writeAndRename returns the operations that write a file under a temporary name.
func writeAndRename(name string) []Op {
	return []Op{writeOp(name+".tmp", path.Base(name)), renameOp(name+".tmp", name)}
}

// shardOps returns the operations with which a rank saves its shard of a step. In a shared directory of
// the layout Dirs, rank 0 finishes the save with finishOp.
func (r *runner) shardOps(step, rank int) []Op {
	if r.Layout == Flat {
		return writeAndRename(fmt.Sprintf("%s/%s-%d-rank-%d.dat", CheckpointDir, regularSeries, step, rank))
	}
	finish := finishOp(step)
	ops := []Op{writeOp(fmt.Sprintf("%s/shard-%d.dat", finish.Path, rank), fmt.Sprintf("step %d of rank %d", step, rank))}
	if r.Workdir != Shared {
		ops = append(ops, finish)
	}
	return ops
}

func finishOp(step int) Op {
	return renameOp(fmt.Sprintf("%s/.new-%d", CheckpointDir, step), fmt.Sprintf("%s/%s-%d", CheckpointDir, regularSeries, step))
}

// recordShard performs the operations of shardOps on the oracle. Ranks with their own directories each
// rename a directory of the same name, which a shared directory expresses as the rename of a file.
func (r *runner) recordShard(rank int, ops []Op) (changed []string) {
	for _, op := range ops {
		if op.Kind == Rename && r.Layout == Dirs {
			name := path.Base(ops[0].Path)
			op = renameOp(path.Join(op.Path, name), path.Join(op.To, name))
		}
		changed = append(changed, r.record(rank, op)...)
	}
	return changed
}

func (r *runner) saveShard(step, rank int) (changed []string) {
	ops := r.shardOps(step, rank)
	for _, op := range ops {
		r.cluster.Do(rank, op)
	}
	return r.recordShard(rank, ops)
}

func (r *runner) save(s Step) {
	ranks := r.runningRanks()
	lacksRanks := len(ranks) < r.Ranks
	if r.attempt.exited[0] || lacksRanks && (r.Workdir == Shared || !r.jobHasSaved) {
		return
	}
	if lacksRanks && r.Each {
		r.train(s)
	}
	isLate := s.Option == "late" && slices.Contains(ranks, s.Rank)
	if isLate {
		ranks = append(slices.DeleteFunc(ranks, func(rank int) bool { return rank == s.Rank }), s.Rank)
	}
	step := r.nextNumber()
	var changed []string
	for _, rank := range ranks {
		if isLate && rank == s.Rank {
			r.cluster.Delay(lateRankDelay)
		}
		changed = append(changed, r.saveShard(step, rank)...)
	}
	if r.Layout == Dirs && r.Workdir == Shared {
		r.do(0, finishOp(step))
	}
	if lacksRanks && r.Each {
		r.oracle.forbid(changed)
		r.attempt.isPartial = true
		return
	}
	r.noteFinishedSave()
}

// noteFinishedSave records that all ranks have saved. In a shared directory without "ranks: each", llmos may
// take a job's first save for a partial one; see differenceUnfinished.
func (r *runner) noteFinishedSave() {
	r.jobSaves++
	if r.Workdir == Shared && !r.Each && r.Ranks > 1 && r.jobSaves == 1 {
		return
	}
	r.oracle.requireAll()
	r.attempt.hasSaved = true
	r.jobHasSaved = true
}

// aloneOps returns the operations of a save by one rank, or nil if the job cannot have such a save.
func (r *runner) aloneOps(s Step, kind string) []Op {
	// A job that requires all ranks can resume from no numbered save of one rank.
	if len(r.latestSteps()) == 0 || r.attempt.exited[s.Rank] || kind == "eval" && r.Each {
		return nil
	}
	switch kind {
	case "best":
		return writeAndRename(fmt.Sprintf("%s/best-%s.dat", CheckpointDir, r.nextWord()))
	case "eval":
		return writeAndRename(fmt.Sprintf("%s/eval-%c-%d.dat", CheckpointDir, 'a'+s.Rank, r.nextNumber()))
	}
	word := r.nextWord()
	tmp := fmt.Sprintf("%s/.final-%s", CheckpointDir, word)
	final := fmt.Sprintf("%s/final-%s", CheckpointDir, word)
	return []Op{writeOp(tmp+"/model.dat", "model "+word), writeOp(tmp+"/config.json", "config "+word), renameOp(tmp, final)}
}

func (r *runner) saveAlone(s Step) {
	r.noteSaveAlone(r.do(s.Rank, r.aloneOps(s, s.Option)...))
}

// noteSaveAlone records what a save by one rank promises. Before the attempt's first full save, the other
// ranks must still be running to add their restored files; see differenceLateSave. The first save of a job
// shows no ranks yet, so it may be partial; see differenceUnfinished.
func (r *runner) noteSaveAlone(changed []string) {
	r.attempt.hasSavedAlone = true
	switch {
	case r.attempt.isPartial:
	case r.attempt.hasSaved:
		r.oracle.require(changed)
	case r.jobHasSaved:
		r.makeDue(changed)
	}
}

func (r *runner) makeDue(changed []string) {
	for _, name := range changed {
		r.oracle.due[name] = true
	}
}

func (r *runner) write(s Step) {
	if r.attempt.exited[s.Rank] {
		return
	}
	word := r.nextWord()
	name := fmt.Sprintf("result-%s.txt", word)
	if s.Option == "side" {
		name = fmt.Sprintf("%s/state-%s.json", CheckpointDir, word)
	}
	r.do(s.Rank, writeOp(name, word))
}

// latestSteps returns the steps of the regular saves in the shared directory, in ascending order.
func (r *runner) latestSteps() (steps []int) {
	for name := range r.oracle.files {
		if series, step := saveOf(name); series == regularSeries && !r.oracle.partial[name] {
			steps = append(steps, step)
		}
	}
	slices.Sort(steps)
	return slices.Compact(steps)
}

func filesOfStep(files Files, step int) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(files)), func(name string) bool {
		series, other := saveOf(name)
		return series != regularSeries || other != step
	})
}

// claimEdit reports whether the rank of a step may change older saves. In memory, llmos deletes those
// saves itself.
func (r *runner) claimEdit(s Step) bool {
	if r.Memory || len(r.attempt.exited) > 0 || r.attempt.editor >= 0 && r.attempt.editor != s.Rank {
		return false
	}
	r.attempt.editor = s.Rank
	return true
}

// noteEdit records that a change to an older save is stored even if no save follows.
func (r *runner) noteEdit(changed []string) {
	if r.attempt.hasSaved {
		r.makeDue(changed)
	}
}

func (r *runner) remove(s Step) {
	steps := r.latestSteps()
	if len(steps) < 2 || !r.claimEdit(s) {
		return
	}
	names := filesOfStep(r.oracle.files, steps[0])
	if r.Layout == Dirs {
		if r.attempt.restored[names[0]].Label == "" { // the agent must have seen the save; see differenceOtherRanks
			r.train(s)
		}
		r.noteEdit(r.do(s.Rank, Op{Kind: Remove, Path: path.Dir(names[0])}))
		return
	}
	for _, name := range names {
		rank, isNew := r.oracle.writers[name]
		if !isNew {
			rank = s.Rank
		}
		r.noteEdit(r.do(rank, Op{Kind: Remove, Path: name}))
	}
}

func (r *runner) editRestoredSave(s Step) {
	steps := r.latestSteps()
	if len(steps) < 2 {
		return
	}
	step := steps[0]
	names := filesOfStep(r.oracle.files, step)
	isRestored := slices.ContainsFunc(names, func(name string) bool { return r.attempt.restored[name].Label != "" })
	if !isRestored || !r.claimEdit(s) {
		return
	}
	word := r.nextWord()
	last := names[len(names)-1]
	entries := names
	if r.Layout == Dirs {
		entries = []string{path.Dir(last)}
	}
	var ops []Op
	switch s.Action {
	case actRemoveFile:
		ops = append(ops, Op{Kind: Remove, Path: last})
	case actRenameFile:
		ops = append(ops, renameOp(last, strings.TrimSuffix(last, ".dat")+"-"+word+".dat"))
	case actRename:
		for _, name := range entries {
			to := strings.Replace(name, fmt.Sprint(regularSeries, "-", step), "best-"+word, 1)
			if s.Option == "numbered" {
				to = strings.Replace(name, regularSeries, word+"-"+regularSeries, 1)
			}
			ops = append(ops, renameOp(name, to))
		}
	case actMove:
		for _, name := range entries {
			ops = append(ops, renameOp(name, path.Join("moved-"+word, path.Base(name))))
		}
	}
	r.noteEdit(r.do(s.Rank, ops...))
}

// chmod changes the files that the rank can see; see differenceOtherRanks.
func (r *runner) chmod(s Step) {
	if len(r.latestSteps()) == 0 || !r.claimEdit(s) {
		return
	}
	mode := []fs.FileMode{0o664, 0o640}[r.nextNumber()%2]
	r.cluster.Do(s.Rank, Op{Kind: Chmod, Path: CheckpointDir, Mode: mode})
	for _, name := range slices.Sorted(maps.Keys(r.oracle.files)) {
		writer, isNew := r.oracle.writers[name]
		if isInCheckpointDir(name) && (!isNew || writer == s.Rank || r.Workdir == Shared) {
			r.record(s.Rank, Op{Kind: Chmod, Path: name, Mode: mode})
		}
	}
}

func (r *runner) exit(s Step) {
	if len(r.runningRanks()) < 2 || r.attempt.exited[s.Rank] || r.Workdir == Shared && s.Rank == 0 {
		return
	}
	r.cluster.Exit(s.Rank)
	r.attempt.exited[s.Rank] = true
}

func (r *runner) crashAgent(s Step) {
	if !r.attempt.exited[s.Rank] {
		r.cluster.CrashAgent(s.Rank)
	}
}

func (r *runner) crashServers(s Step) {
	if r.attempt.exited[s.Rank] {
		return
	}
	view := r.cluster.CrashServers(s.Rank)
	for name, want := range r.attempt.restored {
		got, isChanged := view.Files[name], r.oracle.files[name].Label != want.Label
		if got.Label != want.Label && !isChanged && !r.Memory {
			r.check(fmt.Errorf("%s is %v, want %v", name, got, want), "a read of rank %d without servers", s.Rank)
		}
	}
}

// saveHalf makes only the step's rank save its shard, if the step asks for that. Without "ranks: each", llmos
// needs an earlier save to know the ranks.
func (r *runner) saveHalf(s Step) {
	isKnown := r.Each || r.jobHasSaved
	if s.Option != "half" || r.Ranks == 1 || !isKnown || len(r.attempt.exited) > 0 {
		return
	}
	if r.Each && !r.attempt.hasSaved && r.haveOtherRanksWritten(s.Rank) { // see differenceUnfinished
		return
	}
	// llmos stores saves without a pause between them as one, and cannot date a deletion between them; see
	// differenceLaterChanges.
	if r.attempt.hasSavedAlone || r.attempt.editor >= 0 {
		r.train(s)
	}
	r.oracle.forbid(r.saveShard(r.nextNumber(), s.Rank))
}

// haveOtherRanksWritten reports whether all other ranks have written into the checkpoint directory in this
// attempt.
func (r *runner) haveOtherRanksWritten(rank int) bool {
	others := map[int]bool{}
	for name, writer := range r.oracle.writers {
		if writer != rank && isInCheckpointDir(name) {
			others[writer] = true
		}
	}
	return len(others) == r.Ranks-1
}

// prepareSignal returns what the ranks do at SIGTERM, and performs those operations on the oracle.
func (r *runner) prepareSignal(s Step) map[int][]Op {
	r.saveHalf(s)
	atSignal := map[int][]Op{}
	needsBarrier := r.Layout == Dirs && r.Workdir == Shared
	switch {
	case len(r.attempt.exited) > 0:
	case s.Option == "save" && !needsBarrier:
		step := r.nextNumber()
		for rank := range r.Ranks {
			atSignal[rank] = r.shardOps(step, rank)
			r.recordShard(rank, atSignal[rank])
		}
		r.noteFinishedSave()
	case s.Option == "alone":
		atSignal[s.Rank] = r.aloneOps(s, "final")
		var changed []string
		for _, op := range atSignal[s.Rank] {
			changed = append(changed, r.record(s.Rank, op)...)
		}
		r.noteSaveAlone(changed)
	}
	return atSignal
}

func (r *runner) crash(s Step) {
	if len(r.attempt.exited) > 0 {
		return
	}
	r.saveHalf(s)
	r.cluster.Crash(s.Rank)
	r.beginAttempt(-1)
}

// crashHost first lets the cluster copy the finished saves, because it cannot protect a save at once.
func (r *runner) crashHost(s Step) {
	if len(r.attempt.exited) > 0 {
		return
	}
	r.train(s)
	r.cluster.WaitForCopies()
	r.saveHalf(s)
	if !r.Shell { // the next attempt of a shell may start before the host has returned its latest edits
		r.write(Step{Rank: s.Rank})
	}
	r.cluster.CrashHost(s.Rank)
	r.beginAttempt(s.Rank)
}

func (r *runner) drain(s Step) {
	if len(r.attempt.exited) > 0 {
		return
	}
	r.cluster.Drain(s.Rank, r.prepareSignal(s))
	r.beginAttempt(-1)
}

func (r *runner) continueJob(s Step) {
	if len(r.attempt.exited) > 0 || len(r.latestSteps()) == 0 {
		return
	}
	r.cluster.Stop(r.prepareSignal(s))
	r.checkDownloads()
	r.cluster.Continue()
	r.jobHasSaved = false
	r.jobSaves = 0
	r.beginAttempt(-1)
}

func (r *runner) stop(s Step) {
	r.cluster.Stop(r.prepareSignal(s))
	r.checkDownloads()
	r.hasEnded = true
}

// finish lets all ranks succeed. The checkpoint is then the final directory, if the attempt has saved.
func (r *runner) finish(s Step) {
	if r.Each && r.Workdir != Shared {
		r.saveHalf(s)
	}
	for _, rank := range slices.Backward(r.runningRanks()) {
		r.cluster.Exit(rank)
	}
	r.cluster.WaitForSuccess()
	switch {
	case len(r.oracle.partial) > 0:
	case r.attempt.hasSaved:
		r.oracle.requireAll()
	default:
		r.oracle.require(slices.Collect(maps.Keys(r.oracle.due)))
	}
	r.checkDownloads()
	r.hasEnded = true
}
