package jobtest

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"

	"llmos/agent/checkpoint"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/jobhistory"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
	"llmos/transport/savetree"
)

// This file reads what the CLI would download from a historyCluster.

// stage extracts content from a node's disk, and returns the directory that contains the content.
func (c *historyCluster) stage(ctx context.Context, node string, sum []byte) (dir string, m *chunk.Manifest) {
	store := c.nodes[node].manager.Store
	d, err := checkpoint.ParseDigest(sum)
	failOnError(c.t, err)
	m, err = store.Manifest(d)
	failOnError(c.t, err)
	dir, err = os.MkdirTemp(c.dir, "download-")
	failOnError(c.t, err)
	_, err = dirtree.Stage(ctx, store.Store, d, filepath.Join(dir, "content"), stageOptions)
	failOnError(c.t, err)
	return filepath.Join(dir, "content"), m
}

func (c *historyCluster) Tree() (jobhistory.Files, error) {
	files := jobhistory.Files{}
	step := state.NewestUsableStep(c.machine.State().SavedSteps(c.job))
	if step == nil {
		return files, nil
	}
	var dirs []string
	var indexes []*savetree.Index
	leader := 0
	for i, part := range step.Ranks {
		dir, _ := c.stage(c.t.Context(), part.NodeIds[0], part.ManifestSha256)
		data, err := os.ReadFile(filepath.Join(dir, chunk.TreeName, savetree.IndexPath))
		failOnError(c.t, err)
		index, err := savetree.Decode(data)
		failOnError(c.t, err)
		dirs = append(dirs, dir)
		indexes = append(indexes, index)
		if part == step.Leader {
			leader = i
		}
	}
	for name, f := range savetree.Merge(indexes, leader, step.Leader.Rank).FilesByPath() {
		if !f.Mode.IsRegular() {
			continue
		}
		data, err := os.ReadFile(filepath.Join(dirs[f.Part], f.Stored))
		if err != nil {
			return nil, err
		}
		files[path.Join(jobhistory.CheckpointDir, name)] = jobhistory.File{Label: jobhistory.LabelOf(data), Mode: f.Mode.Perm()}
	}
	return files, nil
}

// Pull prefers the files on each attempt's node to the stored version, as CollectFiles does.
func (c *historyCluster) Pull(rank int) (jobhistory.Files, error) {
	files := jobhistory.Files{}
	st, ctx := c.machine.State(), c.t.Context()
	for attempt := range st.Attempts(c.job) {
		task := st.Task(state.TaskID(c.job, attempt.Epoch, int32(rank)))
		results := c.nodes[task.NodeId].results
		written, err := results.ListWrittenFiles(ctx, &pb.StoreWrittenFilesRequest{TaskId: task.Id})
		if err != nil {
			return nil, err
		}
		if lost := results.LostPaths(task.Id); len(lost) > 0 {
			return nil, fmt.Errorf("node %s has lost %q", task.NodeId, lost)
		}
		if written != nil {
			m, err := written.Save(ctx, c.nodes[task.NodeId].manager.Store.Store, dirtree.SaveOptions{IsLive: true})
			written.Close()
			failOnError(c.t, err)
			digest := m.Digest()
			maps.Copy(files, c.readFiles(task.NodeId, digest[:]))
			continue
		}
		for _, v := range st.WrittenFiles(st.Job(c.job), int32(rank)) {
			if v.Epoch == attempt.Epoch {
				maps.Copy(files, c.readFiles(v.NodeIds[0], v.ManifestSha256))
			}
		}
	}
	return files, nil
}

func (c *historyCluster) readFiles(node string, sum []byte) jobhistory.Files {
	dir, m := c.stage(c.t.Context(), node, sum)
	view, err := jobhistory.ReadView(filepath.Join(dir, m.Name()))
	failOnError(c.t, err)
	return view.Files
}

var stageOptions = dirtree.StageOptions{UID: -1, GID: -1, Access: chunk.ReadOnly}
