package importer

import (
	"cmp"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"llmos/proto/util/lazyregexp"
)

// This file finds the files of a model repository that repeat the same weights in another format. A
// wrongly omitted file breaks a job, and a wrongly kept file only costs space, so every doubt keeps
// the file.

// weightFormats lists the file extensions of weights, in order of preference.
var weightFormats = []string{"safetensors", "bin", "pt", "pth", "ckpt", "gguf", "onnx", "h5", "msgpack", "ot", "tflite"}

// maxCopySizeRatio is the largest ratio between the sizes of two copies of a model. Some formats store
// tied weights twice. A ratio of 2 indicates another precision, and a larger one an optimizer state.
const maxCopySizeRatio = 1.75

// mainModel is the normalized name of a directory's main model.
const mainModel = "model"

// exportFormats maps the top-level directories that by convention hold a copy of the main model to the
// format of that copy.
var exportFormats = map[string]string{"original": "pth", "onnx": "onnx"}

// defaultQuantizations are the preferred GGUF variants. The first one is also llama.cpp's default.
var defaultQuantizations = []string{"Q4_K_M", "Q8_0"}

var (
	// The groups are the name, the format, and the precision variant in the name of an index.
	weightFilePattern = lazyregexp.New(`^(.+)\.(` + strings.Join(weightFormats, "|") + `)(?:[._]data(?:_\d+)?|\.index(\.\w+)?\.json)?$`)
	shardPattern      = lazyregexp.New(`-\d+-of-(\d+)`)
	// libraryPattern matches the part of a file name that Transformers, Diffusers and OpenCLIP choose by
	// format, as in pytorch_model.bin and tf_model.h5.
	libraryPattern = lazyregexp.New(`(^|_)(?:pytorch|tf|flax|rust)_model\b`)
	// consolidatedPattern matches the names of the shards in Meta's format.
	consolidatedPattern = lazyregexp.New(`^consolidated(\.\d+)?$`)
	ggufShardPattern    = lazyregexp.New(`(-\d+-of-\d+)?\.gguf$`)
	quantizationPattern = lazyregexp.New(`(?i)(?:^|[-._])(?:ud-)?(?:[it]?q\d(?:_[a-z0-9]{1,3})*|(?:bf|fp?)(?:16|32)|mxfp4(?:_moe)?)($|[-._])`)
)

// weightSetID identifies the files that together store one model in one format.
type weightSetID struct {
	dir, name, format string
	sharded           bool
}

// weightSet is a single weight file, or all shards of a model with their index.
type weightSet struct {
	weightSetID
	paths          []string
	bytes          int64 // without the index
	shards         int
	declaredShards int // the total in the names of the shards
	hasIndex       bool
}

// modelID identifies a model regardless of its format.
type modelID struct{ dir, name string }

// groupWeights returns the weight sets in files.
func groupWeights(files []hubFile) (sets []*weightSet) {
	byID := map[weightSetID]*weightSet{}
	for _, f := range files {
		m := weightFilePattern().FindStringSubmatch(path.Base(f.Path))
		if m == nil {
			continue
		}
		shard := shardPattern().FindStringSubmatch(m[1])
		isIndex := path.Ext(f.Path) == ".json"
		id := weightSetID{dir: path.Dir(f.Path), name: shardPattern().ReplaceAllString(m[1], "") + m[3], format: m[2], sharded: shard != nil || isIndex}
		if id.format == "pth" && consolidatedPattern().MatchString(id.name) {
			id.name = mainModel
		}
		set := byID[id]
		if set == nil {
			set = &weightSet{weightSetID: id}
			byID[id] = set
			sets = append(sets, set)
		}
		set.paths = append(set.paths, f.Path)
		if isIndex {
			set.hasIndex = true
			continue
		}
		set.bytes += f.Size
		if shard != nil {
			set.shards++
			set.declaredShards, _ = strconv.Atoi(shard[1])
		}
	}
	return sets
}

// model returns the model that the set's path names.
func (s *weightSet) model() modelID {
	id := modelID{s.dir, libraryPattern().ReplaceAllString(s.name, "${1}"+mainModel)}
	if id.name == mainModel && exportFormats[s.dir] == s.format {
		id.dir = "."
	}
	return id
}

// replaces reports whether other, a set of the same model, is a copy that s makes unnecessary.
func (s *weightSet) replaces(other *weightSet) bool {
	// Extensions such as .bin and .h5 do not prove that a file holds weights.
	isWeights := s.format == "safetensors" || libraryPattern().MatchString(s.name)
	isComplete := s.shards == s.declaredShards && (!s.sharded || s.hasIndex || !other.hasIndex)
	isPreferred := slices.Index(weightFormats, s.format) < slices.Index(weightFormats, other.format)
	smaller, larger := min(s.bytes, other.bytes), max(s.bytes, other.bytes)
	return isWeights && isComplete && isPreferred && smaller > 0 && float64(larger) <= maxCopySizeRatio*float64(smaller)
}

// maxSetsPerModel bounds the comparisons for one model. A model with more sets keeps all of them.
const maxSetsPerModel = 64

// findCopies returns the paths of the weights that the repository also has in a preferred format.
func findCopies(sets []*weightSet) map[string]bool {
	byModel := map[modelID][]*weightSet{}
	for _, set := range sets {
		byModel[set.model()] = append(byModel[set.model()], set)
	}
	copies := map[string]bool{}
	for _, candidates := range byModel {
		if len(candidates) > maxSetsPerModel {
			continue
		}
		slices.SortStableFunc(candidates, func(a, b *weightSet) int {
			return cmp.Compare(slices.Index(weightFormats, a.format), slices.Index(weightFormats, b.format))
		})
		var kept []*weightSet
		for _, set := range candidates {
			if slices.ContainsFunc(kept, func(k *weightSet) bool { return k.replaces(set) }) {
				set.addPathsTo(copies)
			} else {
				kept = append(kept, set)
			}
		}
	}
	return copies
}

func (s *weightSet) addPathsTo(paths map[string]bool) {
	for _, p := range s.paths {
		paths[p] = true
	}
}

// splitDuplicateWeights separates the files to import from the copies of their weights. A quantization
// selects a GGUF variant, which then replaces the main model in all other formats.
func splitDuplicateWeights(files []hubFile, quantization string) (kept, omitted []hubFile, err error) {
	sets, preferred := groupWeights(files), defaultQuantizations
	if quantization != "" {
		if findGGUFVariant(files, quantization) == "" {
			return nil, nil, invalidArgumentError("the repository has no GGUF file with the quantization %s", quantization).Hint("use the end of a GGUF file's name, such as Q4_K_M, or omit the quantization")
		}
		preferred = append([]string{quantization}, preferred...)
		sets = slices.DeleteFunc(sets, func(s *weightSet) bool { return s.format == "gguf" })
	}
	copies := findCopies(sets)
	for _, set := range sets {
		if quantization != "" && set.model() == (modelID{".", mainModel}) {
			set.addPathsTo(copies)
		}
	}
	families := map[string][]hubFile{}
	for _, f := range files {
		if variant := ggufVariant(f); variant != "" && !copies[f.Path] {
			family := ggufFamily(variant)
			families[family] = append(families[family], f)
		}
	}
	suffixes := quantizationSuffixes(preferred)
	for _, family := range families {
		chosen := firstGGUFVariant(family, suffixes)
		for _, f := range family {
			copies[f.Path] = chosen != "" && ggufVariant(f) != chosen
		}
	}
	for _, f := range files {
		if copies[f.Path] {
			omitted = append(omitted, f)
		} else {
			kept = append(kept, f)
		}
	}
	return kept, omitted, nil
}

// ggufVariant returns the path of a GGUF model without the shard number and the extension. It returns ""
// for other files, including the projector of a multimodal model.
func ggufVariant(f hubFile) string {
	if path.Ext(f.Path) != ".gguf" || strings.Contains(path.Base(f.Path), "mmproj") {
		return ""
	}
	return ggufShardPattern().ReplaceAllString(f.Path, "")
}

// ggufFamily returns a key that all quantizations of one model share. The key omits a directory that
// holds the shards of one quantization.
func ggufFamily(variant string) string {
	dir, name := path.Dir(variant), path.Base(variant)
	if quantizationPattern().MatchString(path.Base(dir)) {
		dir = path.Dir(dir)
	}
	return strings.ToLower(dir + "/" + quantizationPattern().ReplaceAllString(name, "$1"))
}

// quantizationSuffixes returns an expression for the variants of each quantization.
func quantizationSuffixes(quantizations []string) (suffixes []*regexp.Regexp) {
	for _, q := range quantizations {
		suffixes = append(suffixes, regexp.MustCompile(`(?i)(^|[-._/])`+regexp.QuoteMeta(q)+`$`))
	}
	return suffixes
}

// firstGGUFVariant returns the first variant that matches the earliest possible suffix, or "".
func firstGGUFVariant(files []hubFile, suffixes []*regexp.Regexp) string {
	for _, suffix := range suffixes {
		for _, f := range files {
			if suffix.MatchString(ggufVariant(f)) {
				return ggufVariant(f)
			}
		}
	}
	return ""
}

// findGGUFVariant returns the first variant whose name ends with the earliest possible quantization, or "".
func findGGUFVariant(files []hubFile, quantizations ...string) string {
	return firstGGUFVariant(files, quantizationSuffixes(quantizations))
}

// findGGUFModel returns the first file of the GGUF model to serve. Without a quantization, it returns ""
// if dir has a main model that Transformers can load.
func findGGUFModel(files []hubFile, dir, quantization string) (first string) {
	variant := findGGUFVariant(files, defaultQuantizations...)
	isTransformersModel := func(s *weightSet) bool {
		isMain := s.model().name == mainModel || s.name == "consolidated"
		return isMain && s.dir == cmp.Or(dir, ".") && s.bytes > 0 && (s.format == "safetensors" || s.format == "bin")
	}
	if quantization != "" {
		variant = findGGUFVariant(files, quantization)
	} else if slices.ContainsFunc(groupWeights(files), isTransformersModel) {
		return ""
	}
	for _, f := range files {
		if v := ggufVariant(f); v != "" && (variant == "" || v == variant) && (first == "" || f.Path < first) {
			first = f.Path
		}
	}
	return first
}
