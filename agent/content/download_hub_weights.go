package content

import (
	"path"
	"regexp"
	"slices"
	"strings"

	"llmos/proto/lazyregexp"
)

// This file selects one copy of the weights in a model repository that has several formats.

// weightFormats lists the file extensions of each format, in order of preference.
var weightFormats = [][]string{{".safetensors"}, {".bin"}, {".pt", ".pth", ".ckpt"}, {".gguf"}, {".onnx", ".onnx_data"}, {".h5"}, {".msgpack"}, {".ot"}, {".tflite"}}

// maxCopySizeRatio is how much smaller than the largest weight file a file can be, and still count as a
// copy or a shard of the model. A smaller file, such as an extra layer, replaces nothing.
const maxCopySizeRatio = 32

// exportDirs are the top-level directories that by convention hold another copy of the model.
var exportDirs = []string{"original", "onnx", "openvino", "coreml", "gguf", "metal"}

// defaultQuantizations are the preferred GGUF variants. The first one is also llama.cpp's default.
var defaultQuantizations = []string{"Q4_K_M", "Q8_0"}

var (
	// modelFilePattern matches the names that libraries give to the weights of a whole model. Other files
	// with a generic extension, such as training_args.bin, are not copies of the model.
	modelFilePattern = lazyregexp.New(`^(.*pytorch_model|model|adapter_model|consolidated)([.-].*)?\.(bin|pt|pth|ckpt)$`)
	ggufShardPattern = lazyregexp.New(`(-\d+-of-\d+)?\.gguf$`)
)

// weightFormat returns the index in weightFormats of a weight file or of its shard index, or -1.
func weightFormat(file string) int {
	name, _, _ := strings.Cut(path.Base(file), ".index.")
	format := slices.IndexFunc(weightFormats, func(exts []string) bool { return slices.Contains(exts, path.Ext(name)) })
	if slices.Contains([]string{".bin", ".pt", ".pth", ".ckpt"}, path.Ext(name)) && !modelFilePattern().MatchString(name) {
		return -1
	}
	return format
}

// dropDuplicateWeights keeps the preferred format in each directory, because the directories of a
// pipeline hold different models. A quantization selects GGUF files instead.
func dropDuplicateWeights(files []hubFile, quantization string) ([]hubFile, error) {
	if quantization != "" {
		files = slices.DeleteFunc(files, func(f hubFile) bool { return weightFormat(f.Path) >= 0 && path.Ext(f.Path) != ".gguf" })
		variant := findGGUFVariant(files, quantization)
		if variant == "" {
			return nil, invalidArgumentError("the repository has no GGUF file with the quantization %s", quantization).Hint("use the end of a GGUF file's name, such as Q4_K_M, or omit the quantization")
		}
		return keepGGUFVariant(files, variant), nil
	}
	isExport := func(f hubFile) bool {
		top, _, nested := strings.Cut(f.Path, "/")
		return nested && slices.Contains(exportDirs, top)
	}
	// An adapter does not replace the model next to it.
	group := func(f hubFile) string {
		if strings.HasPrefix(path.Base(f.Path), "adapter_") {
			return path.Dir(f.Path) + "//adapter"
		}
		return path.Dir(f.Path)
	}
	largest := map[string]int64{}
	for _, f := range files {
		if weightFormat(f.Path) >= 0 {
			largest[group(f)] = max(largest[group(f)], f.Size)
		}
	}
	best := map[string]int{}
	for _, f := range files {
		format := weightFormat(f.Path)
		if known, found := best[group(f)]; format >= 0 && f.Size >= largest[group(f)]/maxCopySizeRatio && (!found || format < known) {
			best[group(f)] = format
		}
	}
	_, hasMainWeights := best["."]
	files = slices.DeleteFunc(files, func(f hubFile) bool { return hasMainWeights && isExport(f) || weightFormat(f.Path) > best[group(f)] })
	for _, quantization := range defaultQuantizations {
		if variant := findGGUFVariant(files, quantization); variant != "" {
			return keepGGUFVariant(files, variant), nil
		}
	}
	return files, nil
}

// ggufVariant returns the path of a GGUF model without the shard number and the extension. It returns ""
// for other files, including the projector of a multimodal model.
func ggufVariant(f hubFile) string {
	if path.Ext(f.Path) != ".gguf" || strings.Contains(path.Base(f.Path), "mmproj") {
		return ""
	}
	return ggufShardPattern().ReplaceAllString(f.Path, "")
}

// findGGUFVariant returns the first variant whose name ends with quantization, or "".
func findGGUFVariant(files []hubFile, quantization string) string {
	suffix := regexp.MustCompile(`(?i)(^|[-._/])` + regexp.QuoteMeta(quantization) + `$`)
	for _, f := range files {
		if suffix.MatchString(ggufVariant(f)) {
			return ggufVariant(f)
		}
	}
	return ""
}

func keepGGUFVariant(files []hubFile, variant string) []hubFile {
	return slices.DeleteFunc(files, func(f hubFile) bool { return ggufVariant(f) != "" && ggufVariant(f) != variant })
}

// findGGUFModel returns the first GGUF file of a model, or "" if the model has a preferred format.
func findGGUFModel(files []hubFile) (first string) {
	for _, f := range files {
		if format := weightFormat(f.Path); path.Dir(f.Path) == "." && format >= 0 && format < weightFormat("model.gguf") {
			return ""
		}
		if ggufVariant(f) != "" && (first == "" || f.Path < first) {
			first = f.Path
		}
	}
	return first
}
