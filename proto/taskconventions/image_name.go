package taskconventions

import "strings"

// ImageContentName is the name of the stored directory with an imported image.
const ImageContentName = "image"

// ImageRepository returns an image reference without the tag and digest.
func ImageRepository(reference string) string {
	name, _, _ := strings.Cut(reference, "@")
	if at := strings.LastIndexByte(name, ':'); at > strings.LastIndexByte(name, '/') {
		name = name[:at]
	}
	return name
}
