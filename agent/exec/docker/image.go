package docker

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
)

// Image holds an image's names and the default settings for the image's containers.
type Image struct {
	ID           string   `json:"Id"`
	Architecture string   // in GOARCH format
	RepoTags     []string // NAME:TAG
	RepoDigests  []string // NAME@DIGEST, by which other nodes can pull the image
	Config       struct {
		Cmd, Entrypoint, Env []string
		User, WorkingDir     string
	}
	GraphDriver struct {
		Data struct{ UpperDir, LowerDir string }
	} // empty if the runtime does not report layer directories
}

// InspectImage returns the details of a local image. If the image does not exist, the error
// satisfies IsNotFound.
func (c *Client) InspectImage(ctx context.Context, reference string) (i Image, err error) {
	return i, c.get(ctx, "/images/"+reference+"/json", nil, &i)
}

// ListImageIDs returns the IDs of all local images.
func (c *Client) ListImageIDs(ctx context.Context) (ids []string, err error) {
	var found []struct {
		ID string `json:"Id"`
	}
	err = c.get(ctx, "/images/json", nil, &found)
	for _, f := range found {
		ids = append(ids, f.ID)
	}
	return ids, err
}

// IsImageInUse reports whether any container, running or not, was created from the image.
func (c *Client) IsImageInUse(ctx context.Context, image string) (bool, error) {
	filter, err := json.Marshal(map[string][]string{"ancestor": {image}})
	if err != nil {
		return false, err
	}
	var found []struct{}
	err = c.get(ctx, "/containers/json", url.Values{"all": {"1"}, "filters": {string(filter)}}, &found)
	return len(found) > 0, err
}

// RemoveImage removes a reference to an image. Removing the last reference also deletes the image,
// unless the image is in use. RemoveImage returns nil if the reference does not exist.
func (c *Client) RemoveImage(ctx context.Context, reference string) error {
	err := c.callJSON(ctx, http.MethodDelete, "/images/"+reference, nil, nil, nil)
	if IsNotFound(err) {
		return nil
	}
	return err
}
