package servecmd

import (
	"path"
	"strings"
	"testing"
)

func TestFindModel(t *testing.T) {
	model := func(dir string) string { return dir + "config.json " + dir + "model.safetensors " }
	for _, tt := range []struct{ files, want, wantErr string }{
		{files: model("") + model("ema/") + "small.gguf", want: "model"},
		{files: model("checkpoint-9/") + model("checkpoint-10/"), want: "model/checkpoint-10"},
		{files: model("checkpoint-9/") + model("export/final/"), want: "model/export/final"},
		{files: "config.json pytorch_model-00001-of-00002.bin", want: "model"},
		{files: "mmproj.gguf m-00001-of-00002.gguf m-00002-of-00002.gguf", want: "model/m-00001-of-00002.gguf"},
		{files: model("actor/") + model("critic/"), wantErr: "several models: actor, critic"},
		{files: model("a/step-1/") + model("b/step-2/"), wantErr: "several models"},
		{files: "config.json adapter_model.safetensors", wantErr: "contains no model"},
		{files: "config.json training_args.bin", wantErr: "it contains config.json, training_args.bin"},
		{files: strings.Repeat("part ", maxListedPaths+3), wantErr: "part and 3 more"},
		{wantErr: "it contains no files"},
	} {
		found, err := findModel("tuned@1", strings.Fields(tt.files))
		got := path.Join(found.Dir, found.GGUFFile)
		if got != tt.want || err != nil && !strings.Contains(err.Error(), tt.wantErr) {
			t.Errorf("findModel(%q) = %q, %v; want %q, %q", tt.files, got, err, tt.want, tt.wantErr)
		}
	}
}
