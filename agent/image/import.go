package image

import (
	"bytes"
	"context"
	"encoding/gob"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"os"
	"slices"
	"sync/atomic"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sync/errgroup"

	"llmos/proto/taskconventions"
	"llmos/proto/util/ctxtime"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

const (
	maxConcurrentLayers = 3
	maxLayerAttempts    = 3
	layerRetryDelay     = time.Second
)

// ImportOptions configures Remote.Import.
type ImportOptions struct {
	Store *chunk.Store
	// Previous is an optional stored image. Import takes the layers that both images have from it.
	Previous   dirtree.Content
	OnProgress func(bytes, total int64) // of the download
}

// layer is one distinct layer of an image.
type layer struct {
	v1.Descriptor
	members  []member
	isLoaded bool
}

type importer struct {
	ImportOptions
	remote  *Remote
	spooler *spooler
	stack   []*layer // from the bottom up; a layer can occur several times
	layers  []*layer // the distinct ones

	received, total atomic.Int64
}

// Import stores the image as a directory, and pins the content for the caller. The error is a *Problem unless the node has failed.
func (r *Remote) Import(ctx context.Context, o ImportOptions) (*chunk.Manifest, error) {
	m, err := r.importOnce(ctx, o)
	if errors.Is(err, chunk.ErrCorrupt) || errors.Is(err, chunk.ErrNotFound) {
		o.Previous = nil
		m, err = r.importOnce(ctx, o)
	}
	if invalid, isInvalid := errors.AsType[invalidImageError](err); isInvalid {
		return nil, r.repository.problemf("image IMAGE cannot be imported: %v", invalid)
	}
	return m, chunk.WrapNoSpace(err)
}

func (r *Remote) importOnce(ctx context.Context, o ImportOptions) (*chunk.Manifest, error) {
	config, err := r.readConfig(ctx)
	if err != nil {
		return nil, err
	}
	dir, err := o.Store.TempDir()
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	im := &importer{ImportOptions: o, remote: r, spooler: &spooler{store: o.Store, dir: dir}}
	for _, d := range r.manifest.Layers {
		i := slices.IndexFunc(im.layers, func(l *layer) bool { return l.Digest == d.Digest })
		if i < 0 {
			i = len(im.layers)
			im.layers = append(im.layers, &layer{Descriptor: d})
		}
		im.stack = append(im.stack, im.layers[i])
	}
	im.reuseLayers()
	tree, err := im.buildTree(ctx)
	if err != nil {
		return nil, err
	}
	encoded, err := json.Marshal(config)
	if err != nil {
		return nil, err
	}
	if err := im.addFile(tree, configName, encoded); err != nil {
		return nil, err
	}
	if err := im.addLayerRecords(tree); err != nil {
		return nil, err
	}
	return tree.SaveSpooled(ctx, o.Store, im.spooler.spools)
}

// buildTree downloads the missing layers, and flattens the image. A reused layer lacks the files that the previous image
// has replaced. If this image keeps such a file, buildTree downloads that layer too.
func (im *importer) buildTree(ctx context.Context) (*dirtree.Tree, error) {
	for {
		if err := im.downloadLayers(ctx); err != nil {
			return nil, err
		}
		var stack [][]member
		for _, l := range im.stack {
			stack = append(stack, l.members)
			for i := range l.members {
				l.members[i].StoredAt = ""
			}
		}
		root, err := flatten(stack)
		tree := dirtree.EmptyDir(taskconventions.ImageContentName)
		if err == nil {
			tree.Entries, err = root.appendEntries(tree.Entries, rootName)
		}
		if err != nil {
			return nil, invalidImageError{err}
		}
		lacksData := func(m member) bool { return m.StoredAt != "" && m.Size > 0 && m.data == nil }
		isComplete := true
		for _, l := range im.layers {
			l.isLoaded = !slices.ContainsFunc(l.members, lacksData)
			isComplete = isComplete && l.isLoaded
		}
		if isComplete {
			return tree, nil
		}
	}
}

func (im *importer) downloadLayers(ctx context.Context) error {
	missing := slices.DeleteFunc(slices.Clone(im.layers), func(l *layer) bool { return l.isLoaded })
	for _, l := range missing {
		im.total.Add(l.Size)
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxConcurrentLayers)
	for _, l := range missing {
		group.Go(func() error { return im.downloadLayer(ctx, l) })
	}
	return group.Wait()
}

func (im *importer) downloadLayer(ctx context.Context, l *layer) error {
	for attempt := 1; ; attempt++ {
		var received atomic.Int64
		onRead := func(n int) {
			received.Add(int64(n))
			im.OnProgress(im.received.Add(int64(n)), im.total.Load())
		}
		err := im.remote.readLayer(ctx, l.Descriptor, onRead, func(archive io.Reader) (err error) {
			l.members, err = im.spooler.readLayer(archive)
			return err
		})
		if problem, _ := errors.AsType[*Problem](err); problem == nil || !problem.IsTransient || attempt == maxLayerAttempts {
			return err
		}
		im.received.Add(-received.Load())
		if err := ctxtime.Sleep(ctx, layerRetryDelay); err != nil {
			return err
		}
	}
}

func recordPath(l *layer) string { return layersName + "/" + l.Digest.Hex }

// addLayerRecords stores the members of each layer, so that the import of a later image need not download the layer again.
func (im *importer) addLayerRecords(tree *dirtree.Tree) error {
	tree.Entries = append(tree.Entries, dirtree.Entry{Path: layersName, Mode: fs.ModeDir | 0o755})
	for _, l := range im.layers {
		var record bytes.Buffer
		if err := gob.NewEncoder(&record).Encode(l.members); err != nil {
			return err
		}
		if err := im.addFile(tree, recordPath(l), record.Bytes()); err != nil {
			return err
		}
	}
	return nil
}

func (im *importer) addFile(tree *dirtree.Tree, name string, data []byte) error {
	e, err := im.spooler.addAlone(bytes.NewReader(data), int64(len(data)))
	if err != nil {
		return err
	}
	e.Path = name
	e.Mode = 0o644
	tree.Entries = append(tree.Entries, *e)
	return nil
}

// reuseLayers loads the layers that the previous image has. After an error, the layers are downloaded instead.
func (im *importer) reuseLayers() {
	if im.Previous == nil {
		return
	}
	previous, err := dirtree.Read(im.Previous)
	if err != nil {
		return
	}
	byPath := make(map[string]*dirtree.Entry, len(previous.Entries))
	for i := range previous.Entries {
		byPath[previous.Entries[i].Path] = &previous.Entries[i]
	}
	for _, l := range im.layers {
		record := byPath[recordPath(l)]
		l.isLoaded = record != nil && gob.NewDecoder(record.Open()).Decode(&l.members) == nil
		for i := range l.members {
			m := &l.members[i]
			if stored := byPath[m.StoredAt]; m.Size > 0 && stored != nil && stored.Size == m.Size {
				m.data = stored
			}
			l.isLoaded = l.isLoaded && im.spooler.charge(m, &usage{}) == nil
		}
	}
}
