package stored

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

func TestPurposeOfEarlierRecords(t *testing.T) {
	type version = pb.ArtifactVersion
	type purpose = pb.ArtifactPurpose
	hash := strings.Repeat("0f", 16)
	for _, tc := range []struct {
		name string
		v    *version
		want *purpose
	}{
		{"model", &version{}, &purpose{Kind: Data}},
		{"_volume." + hash, nil, &purpose{Kind: Volume, VolumeId: hash}},
		{"_volume.mine", &version{}, &purpose{Kind: Data}},
		{"llmos-rounds/" + hash, &version{Source: "the rounds of train-1"}, &purpose{Kind: Rounds, JobId: "train-1"}},
		{"_written-files." + hash, &version{Source: "job cut-1_2, rank 3"}, &purpose{Kind: WrittenFiles, JobId: "cut-1_2", Rank: 3}},
		{"_written-files." + hash, &version{Source: "job cut-1_2, out"}, &purpose{Kind: WrittenFiles}},
		{"team/code/from-task.work-01234567", &version{Adopted: true}, &purpose{Kind: TaskCode}},
		{"team/code/app-01234567", &version{KeepMs: 1}, &purpose{Kind: Code}},
		{"team/code/app-01234567", &version{}, &purpose{Kind: Data}},
		{"team/env-0123456789ab", &version{KeepMs: 1, JobId: "env-1"}, &purpose{Kind: Environment}},
		{"team/wheels-0123456789ab", &version{KeepMs: 1, JobId: "env-1"}, &purpose{Kind: Environment}},
		{"team/env-data", &version{KeepMs: 1, JobId: "cut-1"}, &purpose{Kind: Data}},
		{"team/hf/acme/code/tiny", &version{KeepMs: 1, Source: "import hf://acme/tiny"}, &purpose{Kind: Import}},
		{"chat.weights-7", &version{KeepMs: 1, Source: "checkpoint train-1@5"}, &purpose{Kind: Weights, JobId: "chat"}},
		{"chat.weights-7", &version{Source: "laptop:/models"}, &purpose{Kind: Data}},
	} {
		if got := Purpose(nil, tc.name, tc.v); !proto.Equal(got, tc.want) {
			t.Errorf("Purpose(nil, %q, {%v}) = {%v}, want {%v}", tc.name, tc.v, got, tc.want)
		}
		if recorded := (&purpose{Kind: Import}); Purpose(recorded, tc.name, tc.v) != recorded {
			t.Errorf("the name %q overrides a recorded purpose", tc.name)
		}
	}
}
