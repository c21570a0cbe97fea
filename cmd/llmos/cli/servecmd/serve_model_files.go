package servecmd

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/inference"
	"llmos/proto/util/lazyregexp"
)

// This file finds the model in a list of file paths.

const maxListedPaths = 20

var (
	weightsFilePattern = lazyregexp.New(`^(.*\.safetensors|pytorch_model.*\.bin|(model|consolidated).*\.pt)$`)
	ggufShardPattern   = lazyregexp.New(`-0*(\d+)-of-\d+\.gguf$`)
	numberedDirPattern = lazyregexp.New(`^(.*(?:checkpoint|step|epoch)[-_]?)(\d{1,18})$`)
)

// findModel returns the model to serve from files, which are relative to the model's input
// directory. source names the content in errors.
func findModel(source string, files []string) (inference.StagedModel, error) {
	candidates := listTransformersModels(files)
	isGGUF := len(candidates) == 0
	if isGGUF {
		candidates = listGGUFModels(files)
	}
	if len(candidates) == 0 {
		return inference.StagedModel{}, noModelError(source, files)
	}
	candidates = keepPreferredModels(candidates)
	if len(candidates) > 1 {
		return inference.StagedModel{}, clibase.InvalidInputf("%s contains several models: %s", source, formatPathList(candidates)).
			Hint("name the model in the engine's command, as in: llmos serve --input model=%s -- COMMAND '${LLMOS_INPUTS}/model/PATH'", source)
	}
	if isGGUF {
		return inference.StagedModel{Dir: servedModelDir, GGUFFile: candidates[0]}, nil
	}
	return inference.StagedModel{Dir: path.Join(servedModelDir, candidates[0])}, nil
}

// listTransformersModels returns the directories that have both a configuration and full weights.
func listTransformersModels(files []string) (dirs []string) {
	hasWeights := map[string]bool{}
	for _, file := range files {
		if weightsFilePattern().MatchString(path.Base(file)) && !isAdapterFile(file) {
			hasWeights[path.Dir(file)] = true
		}
	}
	for _, file := range files {
		if path.Base(file) == "config.json" && hasWeights[path.Dir(file)] {
			dirs = append(dirs, path.Dir(file))
		}
	}
	return dirs
}

// listGGUFModels returns the first file of each GGUF model. A multimodal projector is not a model.
func listGGUFModels(files []string) (models []string) {
	for _, file := range files {
		if path.Ext(file) != ".gguf" || strings.Contains(path.Base(file), "mmproj") {
			continue
		}
		if shard := ggufShardPattern().FindStringSubmatch(file); shard == nil || shard[1] == "1" {
			models = append(models, file)
		}
	}
	return models
}

func isAdapterFile(file string) bool { return strings.HasPrefix(path.Base(file), "adapter_model") }

// keepPreferredModels returns the models nearest to the top that are not numbered checkpoints. If
// all models are numbered checkpoints, it returns the last checkpoint of each series.
func keepPreferredModels(models []string) []string {
	finals := slices.DeleteFunc(slices.Clone(models), numberedDirPattern().MatchString)
	if len(finals) == 0 {
		return keepLastCheckpoints(models)
	}
	top := slices.MinFunc(finals, comparePathDepth)
	return slices.DeleteFunc(finals, func(model string) bool { return comparePathDepth(model, top) > 0 })
}

func keepLastCheckpoints(dirs []string) []string {
	lastSteps := map[string]int64{}
	for _, dir := range dirs {
		series, step := splitNumberedDir(dir)
		lastSteps[series] = max(lastSteps[series], step)
	}
	return slices.DeleteFunc(dirs, func(dir string) bool {
		series, step := splitNumberedDir(dir)
		return step < lastSteps[series]
	})
}

func splitNumberedDir(dir string) (series string, step int64) {
	match := numberedDirPattern().FindStringSubmatch(dir)
	step, _ = strconv.ParseInt(match[2], 10, 64) // the pattern limits the digits
	return match[1], step
}

func comparePathDepth(a, b string) int {
	depth := func(name string) int {
		if name == "." {
			return 0
		}
		return strings.Count(name, "/") + 1
	}
	return cmp.Compare(depth(a), depth(b))
}

func noModelError(source string, files []string) error {
	err := clibase.InvalidInputf("%s contains no model; it contains %s", source, cmp.Or(formatPathList(files), "no files"))
	if slices.ContainsFunc(files, isAdapterFile) {
		return err.Hint("a LoRA adapter needs its base model; merge the two with merge_and_unload(), and save the result")
	}
	return err.Hint("a model is a GGUF file, or a directory with config.json and weights, as save_pretrained() writes it")
}

// formatPathList lists the paths that are nearest to the top, and counts the others.
func formatPathList(paths []string) string {
	paths = slices.Clone(paths)
	slices.SortStableFunc(paths, comparePathDepth)
	text := strings.Join(paths[:min(len(paths), maxListedPaths)], ", ")
	if len(paths) > maxListedPaths {
		text += fmt.Sprintf(" and %d more", len(paths)-maxListedPaths)
	}
	return clibase.SanitizeLine(text)
}
