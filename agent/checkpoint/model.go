package checkpoint

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"llmos/proto/util/lazyregexp"
	"llmos/transport/chunk"
	"llmos/transport/savetree"
)

// This file selects the model of a checkpoint. See "Models" in DESIGN.md.

// The names of weights in Hugging Face's layout.
const (
	WeightsSuffix     = ".safetensors"
	SingleWeightsFile = "model" + WeightsSuffix
)

const (
	maxNamedModels  = 4 // models in one message
	maxProblemRunes = 200
)

var (
	trainerFileRE = lazyregexp.New(`^(optim|scheduler|scaler|rng_state|trainer_state|zero_to_fp32)`)
	// modelSettingsRE omits the results that a trainer writes beside its final model.
	modelSettingsRE = lazyregexp.New(`config\.json$|\.index\.json$|token|vocab|^merges|^chat_template`)
)

// IsTrainerFile reports whether a file name belongs to the state that trainers save beside a model.
func IsTrainerFile(name string) bool { return trainerFileRE().MatchString(name) }

// IsWeightsShard reports whether a file name is that of one of a model's several weights files.
func IsWeightsShard(name string) bool { return strings.Contains(name, "-of-") }

// ModelLoadPath returns the path from which a program loads the model with the given Model.Path.
func ModelLoadPath(name string) string {
	base := path.Base(name)
	isStandard := base == SingleWeightsFile || base == "adapter_"+SingleWeightsFile
	if isStandard || IsWeightsShard(base) && path.Ext(base) == WeightsSuffix {
		return path.Dir(name)
	}
	return name
}

// Model is the result of a search for a model. See pb.SavedModel.
type Model struct {
	Path    string
	Sum     []byte
	Problem string
}

// modelCandidate is a directory with weights, or a weights file that is a save by itself.
type modelCandidate struct {
	path      string // see Model.Path
	dir       string
	entry     *savetree.Entry
	weights   []int // positions in the manifest
	hasConfig bool
}

func (c *modelCandidate) name() string { return ModelLoadPath(c.path) }

func (c *modelCandidate) isNamedFinal() bool {
	return strings.Contains(strings.ToLower(c.path), "final")
}

func (c *modelCandidate) isConfigured() bool { return c.hasConfig }

// depth returns the number of names in the path of the model's directory.
func (c *modelCandidate) depth() int {
	if c.dir == "." {
		return 0
	}
	return strings.Count(c.dir, "/") + 1
}

// modelFinder searches the files below root in a manifest.
type modelFinder struct {
	manifest *chunk.Manifest
	root     string
	patterns []string // see pb.CheckpointSpec.Model
}

// FindTreeModels returns the model of the save that a part is named after, and the final model that
// followed the save. Either is nil if the part has none.
func FindTreeModels(m *chunk.Manifest, x *savetree.Index, primary *savetree.Entry, patterns []string) (model, final *Model) {
	f := modelFinder{manifest: m, root: savetree.StoredPath(""), patterns: patterns}
	isNamed := len(patterns) > 0
	var ofSave, earlier, later, finals []*modelCandidate
	for _, c := range f.listCandidates(x.Entries) {
		e := c.entry
		isNear := e.Inherited == primary.Inherited && eventOf(e).isWith(eventOf(primary))
		isLater := compareWritten(*e, *primary) > 0
		switch {
		case savetree.IsWithin(e.Path, x.Primary), !isNamed && f.isBesideStateFile(c, x.Primary):
			ofSave = append(ofSave, c)
		case e.OtherJob != primary.OtherJob, isBestName(e.Path) && !isBestName(primary.Path) && !isNamed:
		case e.Step != savetree.NoStep:
			if isOfSameStep(e, primary) {
				ofSave = append(ofSave, c)
			}
		case isLater && (c.isNamedFinal() || isNamed || c.name() == "."):
			finals = append(finals, c)
		case isLater:
			later = append(later, c)
		case isNear && primary.Step == savetree.NoStep:
			ofSave = append(ofSave, c)
		case isNear, isNamed:
			earlier = append(earlier, c)
		}
	}
	if len(ofSave) == 0 {
		ofSave = slices.Concat(earlier, later)
	}
	if primary.Step == savetree.NoStep {
		ofSave = prefer(ofSave, (*modelCandidate).isNamedFinal)
	}
	if !isNamed {
		ofSave = f.preferPrimary(ofSave, x.Primary)
	}
	model = f.choose(ofSave)
	final = f.chooseFinal(finals, ofSave)
	if model == nil && final == nil {
		return f.explainNoMatch(), nil
	}
	return model, final
}

// isStateFile reports whether an entry is a file without weights. Such a file is a part of a save,
// whose model is in the same directory.
func (f modelFinder) isStateFile(entry string) bool {
	_, isFile := f.manifest.FindFile(path.Join(f.root, entry))
	return isFile && path.Ext(entry) != WeightsSuffix
}

// isBesideStateFile reports whether entry is a state file in the directory from which c is loaded.
func (f modelFinder) isBesideStateFile(c *modelCandidate, entry string) bool {
	return c.name() == path.Dir(entry) && f.isStateFile(entry)
}

// preferPrimary returns the default model of the primary entry, or all candidates if it has none.
func (f modelFinder) preferPrimary(candidates []*modelCandidate, primary string) []*modelCandidate {
	isInPrimary := func(c *modelCandidate) bool {
		return savetree.IsWithin(c.entry.Path, primary) || f.isBesideStateFile(c, primary)
	}
	if !slices.ContainsFunc(candidates, isInPrimary) {
		return candidates
	}
	return keepDefault(prefer(candidates, isInPrimary))
}

// keepDefault reduces the models of one entry to the model for a job without patterns. It prefers a
// config.json, then the model nearest to the top, and then the first model in the manifest. Released
// jobs depend on this order.
func keepDefault(candidates []*modelCandidate) []*modelCandidate {
	candidates = prefer(candidates, (*modelCandidate).isConfigured)
	first := slices.MinFunc(candidates, func(a, b *modelCandidate) int {
		return cmp.Or(cmp.Compare(a.depth(), b.depth()), cmp.Compare(a.weights[0], b.weights[0]))
	})
	return []*modelCandidate{first}
}

// chooseFinal returns the final model, or nil. Without patterns, a final model does not replace the
// save's model if the final model is ambiguous, or if only the save's model has a config.json.
func (f modelFinder) chooseFinal(finals, ofSave []*modelCandidate) *Model {
	hasDefault := len(f.patterns) == 0 && len(ofSave) > 0
	if hasDefault && slices.ContainsFunc(ofSave, (*modelCandidate).isConfigured) {
		finals = slices.DeleteFunc(finals, func(c *modelCandidate) bool { return !c.hasConfig })
	}
	final := f.choose(prefer(finals, (*modelCandidate).isNamedFinal))
	if hasDefault && final != nil && final.Problem != "" {
		return nil
	}
	return final
}

// isOfSameStep reports whether two numbered entries belong to one save. Paths such as
// epoch-1/step-10 and epoch-2/step-10 only repeat a number.
func isOfSameStep(a, b *savetree.Entry) bool {
	mayRepeat := withoutNumbers(a.Path) == withoutNumbers(b.Path)
	return a.Step == b.Step && (!mayRepeat || eventOf(a).isNear(eventOf(b)))
}

// FindEntryModel returns the model in one file or directory of a checkpoint, or nil. The entry and
// the result are relative to the directory root of the manifest.
func FindEntryModel(m *chunk.Manifest, root, entry string, patterns []string) *Model {
	f := modelFinder{manifest: m, root: root, patterns: patterns}
	hasSiblings := f.isStateFile(entry)
	save := savetree.Entry{Path: entry}
	for _, e := range m.Entries {
		name := strings.TrimPrefix(e.Path, root+"/")
		if savetree.IsWithin(name, entry) || hasSiblings && path.Dir(name) == path.Dir(entry) {
			save.Files = append(save.Files, savetree.File{Path: name})
		}
	}
	if model := f.choose(f.listCandidates([]savetree.Entry{save})); model != nil {
		return model
	}
	return f.explainNoMatch()
}

// listCandidates returns the models that match the patterns, sorted by name.
func (f modelFinder) listCandidates(entries []savetree.Entry) (candidates []*modelCandidate) {
	byName := map[string]*modelCandidate{}
	for i := range entries {
		for _, file := range entries[i].Files {
			f.addWeights(byName, &entries[i], file.Path)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		if c := byName[name]; f.matches(name) || f.matches(c.path) {
			candidates = append(candidates, c)
		}
	}
	return candidates
}

// addWeights adds a file of an entry to its model, if the file holds weights.
func (f modelFinder) addWeights(byName map[string]*modelCandidate, e *savetree.Entry, name string) {
	if path.Ext(name) != WeightsSuffix || IsTrainerFile(path.Base(name)) {
		return
	}
	file, found := f.manifest.FindFile(path.Join(f.root, name))
	if !found {
		return
	}
	c := &modelCandidate{path: path.Dir(name), dir: path.Dir(name), entry: e}
	if name == e.Path {
		c.path = name
	}
	_, c.hasConfig = f.manifest.FindFile(path.Join(f.root, c.dir, "config.json"))
	if known := byName[c.name()]; known != nil {
		c = known
	}
	if compareWritten(*e, *c.entry) > 0 {
		c.entry = e
	}
	c.weights = append(c.weights, file)
	byName[c.name()] = c
}

func (f modelFinder) matches(name string) bool {
	return len(f.patterns) == 0 || slices.ContainsFunc(f.patterns, func(pattern string) bool {
		matched, _ := path.Match(path.Clean(pattern), name) // the servers validate the pattern
		return matched
	})
}

func (f modelFinder) explainNoMatch() *Model {
	if len(f.patterns) == 0 {
		return nil
	}
	return &Model{Problem: fmt.Sprintf("no model of the checkpoint matches checkpoint.model (%s); "+
		"name a directory with .safetensors files, relative to checkpoint.path", joinForMessage(f.patterns))}
}

// choose returns the preferred model among the candidates, or a problem that names the rivals.
func (f modelFinder) choose(candidates []*modelCandidate) *Model {
	if len(candidates) == 0 {
		return nil
	}
	candidates = prefer(candidates, (*modelCandidate).isConfigured)
	candidates = prefer(candidates, func(c *modelCandidate) bool { return c.entry.Announced })
	spansEntries := slices.ContainsFunc(candidates, func(c *modelCandidate) bool { return c.entry != candidates[0].entry })
	if len(f.patterns) == 0 && !spansEntries {
		candidates = keepDefault(candidates)
	}
	first := candidates[0]
	weights := f.sum(first.weights)
	names := []string{first.name()}
	for _, c := range candidates[1:] {
		isComponent := savetree.IsWithin(c.path, first.name())
		if !isComponent && !slices.Equal(f.sum(c.weights), weights) {
			names = append(names, c.name())
		}
	}
	if len(names) > 1 {
		return &Model{Problem: fmt.Sprintf("the checkpoint has several models (%s); "+
			"select one with checkpoint.model in the training job", joinForMessage(names))}
	}
	files := slices.Concat(first.weights, f.settingsFiles(first))
	return &Model{Path: first.path, Sum: f.sum(files)}
}

// settingsFiles returns the positions of a model's configuration and tokenizer in the manifest.
func (f modelFinder) settingsFiles(c *modelCandidate) (files []int) {
	dir := path.Join(f.root, c.dir)
	for i, e := range f.manifest.Entries {
		if !e.Dir && path.Dir(e.Path) == dir && modelSettingsRE().MatchString(path.Base(e.Path)) {
			files = append(files, i)
		}
	}
	return files
}

func (f modelFinder) sum(files []int) []byte {
	h := sha256.New()
	for _, file := range files {
		sum := f.manifest.FileSum(file)
		h.Write(sum[:])
	}
	return h.Sum(nil)
}

// prefer returns the candidates that satisfy isPreferred, or all candidates if none does.
func prefer(all []*modelCandidate, isPreferred func(*modelCandidate) bool) []*modelCandidate {
	if !slices.ContainsFunc(all, isPreferred) {
		return all
	}
	return slices.DeleteFunc(slices.Clone(all), func(c *modelCandidate) bool { return !isPreferred(c) })
}

func joinForMessage(names []string) string {
	text := strings.Join(names[:min(len(names), maxNamedModels)], ", ")
	text = fmt.Sprintf("%.*s", maxProblemRunes, strings.ToValidUTF8(text, "?"))
	if len(names) > maxNamedModels {
		text += fmt.Sprintf(" and %d more", len(names)-maxNamedModels)
	}
	return text
}
