package checkpoint

import (
	"bytes"
	"hash/fnv"
	"path"
	"strconv"
	"strings"

	"llmos/proto/util/lazyregexp"
	"llmos/transport/savetree"
)

// This file reads the names in a checkpoint tree. A name provides a label and a series. It never
// decides which save is the newest.

var (
	// notStepRE matches the numbers of shards and the values of metrics.
	notStepRE = lazyregexp.New(`(?i)[0-9]+-of-[0-9]+|^__[0-9]+(_[0-9]+)?|[0-9]+\.[0-9]+(e-?[0-9]+)?|` +
		`(^|[^a-z])(rank|shard|part|worker|node|process|device|gpu|[tpmde]p|world_size|seed|fold|rng|rng_state|random_states)[-_=]?[0-9]+|` +
		`(^|[^a-z])(loss|acc|score|ppl|reward)[-_=]?[0-9]+(\.[0-9]+(e-?[0-9]+)?)?`)
	versionSuffixRE = lazyregexp.New(`-v[0-9]+(\.|$)`)
	stepWordRE      = lazyregexp.New(`(?i)(?:steps?|iter|iteration|updates?|-ba)[-_=]?([0-9]+)`)
	counterWordRE   = lazyregexp.New(`(?i)(?:epoch|checkpoint|ckpt)[-_=]?([0-9]+)`)
	countsSavesRE   = lazyregexp.New(`(?i)(step|iter|iteration|update|epoch)s?[-_=]?[0-9]`)
	separateRE      = lazyregexp.New(`(?:^|[-_=.])([0-9]+)[-_.]`)
	fixedNameRE     = lazyregexp.New(`(?i)last|latest|best|final`)
	auxiliaryRE     = lazyregexp.New(`(?i)best|optim|sched|rng|random|ema[-_.]`)
	stateFileRE     = lazyregexp.New(`\.(ckpt|pt|pth|bin|pkl|safetensors|distcp|metadata|npz|npy|msgpack|h5|hdf5|keras|tar)$`)
	textFileRE      = lazyregexp.New(`(?i)\.(json|txt|ya?ml|toml|md|cfg|ini|py|sh|jinja)$`)
	nonFiniteRE     = lazyregexp.New(`-?Infinity|NaN`) // Python writes these into JSON
	otherLogRE      = lazyregexp.New(`(?i)\.(wandb|out|ndjson|tsv|pdf|webp|log\.[0-9]+)$|^(log|logs|stdout|stderr)(\.txt)?$|[-_.]log\.txt$`)
)

// maxLabelDigits keeps a label within the range of steps that the servers accept.
const maxLabelDigits = 14

// labelOfName returns the step in the name of a file or directory, or savetree.NoStep.
func labelOfName(name string) int64 {
	name = notStepRE().ReplaceAllString(name, "_")
	if unversioned := versionSuffixRE().ReplaceAllString(name, "$1"); digitsRE().MatchString(unversioned) {
		name = unversioned
	}
	m := stepWordRE().FindStringSubmatch(name)
	if m == nil {
		m = trailingNumberRE().FindStringSubmatch(name)
	}
	if m == nil {
		m = counterWordRE().FindStringSubmatch(name)
	}
	if m == nil && !fixedNameRE().MatchString(name) {
		m = separateRE().FindStringSubmatch(name)
	}
	if m == nil || len(m[1]) > maxLabelDigits {
		return savetree.NoStep
	}
	step, _ := strconv.ParseInt(m[1], 10, 64) // the digits fit
	return step
}

// isStepName reports whether a name says that its number is a step, as step-10 does and run-10 does not.
func isStepName(name string) bool {
	return (stepWordRE().MatchString(name) || counterWordRE().MatchString(name)) && labelOfName(name) != savetree.NoStep
}

// labelAndSeries returns the step in a path, and the path without the numbers that change from save
// to save. A file in a directory such as step-10 has the step of that directory.
func labelAndSeries(name string) (step int64, series string) {
	at := name
	if step = labelOfName(path.Base(name)); step == savetree.NoStep {
		for at = path.Dir(name); at != "." && !isStepName(path.Base(at)); {
			at = path.Dir(at)
		}
		if at == "." {
			return savetree.NoStep, name
		}
		step = labelOfName(path.Base(at))
	}
	place := len(at) - len(path.Base(at))
	return step, name[:place] + withoutNumbers(name[place:])
}

func withoutNumbers(name string) string { return digitsRE().ReplaceAllString(name, "#") }

// SeriesHash identifies the series of an entry across ranks, whose paths may contain the rank.
func SeriesHash(name string) uint64 {
	h := fnv.New64a()
	h.Write([]byte(withoutNumbers(name)))
	return h.Sum64()
}

func isLogName(name string) bool {
	return logOrImageRE().MatchString(name) || otherLogRE().MatchString(name)
}

func isBestName(name string) bool { return strings.Contains(strings.ToLower(name), "best") }

func isFinalName(name string) bool {
	return strings.Contains(strings.ToLower(path.Base(name)), "final")
}

// levelOf returns the fallback level of an entry of a tree.
func levelOf(e *savetree.Entry, isDir bool) uint32 {
	base := strings.ToLower(path.Base(e.Path))
	switch {
	case e.Step != savetree.NoStep && e.Kind == savetree.Save:
		return LevelNumbered
	case e.Step != savetree.NoStep:
		return LevelNumberedText
	case isBestName(e.Path):
		return LevelOther
	case isDir || stateFileRE().MatchString(base) || latestNameRE().MatchString(base):
		return LevelLatest
	}
	return LevelOther
}

// namesEntry reports whether the text of a pointer file or link names an entry, by its name or by
// only its step.
func namesEntry(text []byte, e *savetree.Entry) bool {
	if step, err := strconv.ParseInt(string(bytes.TrimSpace(text)), 10, 64); err == nil {
		return step == e.Step && step != savetree.NoStep
	}
	name := []byte(path.Base(e.Path))
	isNamePart := func(c byte) bool { return '0' <= c && c <= '9' || 'a' <= c|0x20 && c|0x20 <= 'z' || c == '_' }
	for from := 0; ; {
		at := bytes.Index(text[from:], name)
		if at < 0 {
			return false
		}
		at += from
		end := at + len(name)
		if (at == 0 || !isNamePart(text[at-1])) && (end == len(text) || !isNamePart(text[end])) {
			return true
		}
		from = at + 1
	}
}

const stateDirSuffix = ".llmos"

// StateDirName returns the name of the directory in which agents keep their files about a user's
// checkpoint directory. No tree includes such a directory.
func StateDirName(dir string, uid int) string {
	if dir == "." {
		dir = "checkpoints"
	}
	return "." + dir[:min(len(dir), 200)] + "." + strconv.Itoa(uid) + stateDirSuffix
}

func isStateDirName(name string) bool {
	return strings.HasPrefix(name, ".") && strings.HasSuffix(name, stateDirSuffix)
}

// IsInSave reports whether a path is part of a numbered or a temporary save, judging by its names.
func IsInSave(name string) bool {
	for part := range strings.SplitSeq(name, "/") {
		if isStepName(part) || savetree.IsTemporaryName(part) {
			return true
		}
	}
	return false
}
