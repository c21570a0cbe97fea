package jobspec

import (
	"fmt"
	"path"
	"strings"
	"unicode"
	"unicode/utf8"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/lazyregexp"
)

// This file decodes and validates the container settings of a role: the image, the arguments and
// the host directories to mount.

// Values of RoleSpec.Driver.
const (
	driverProcess   = "process"
	driverContainer = "container"
)

const maxImageRefBytes = 512

// imagePattern matches an image reference: an optional registry with an optional port, a repository
// path, an optional tag and an optional digest.
var imagePattern = lazyregexp.New(`^([A-Za-z0-9.-]+(:[0-9]+)?/)?[a-z0-9]+([._/-]+[a-z0-9]+)*(:[A-Za-z0-9_][A-Za-z0-9_.-]{0,127})?(@sha256:[0-9a-f]{64})?$`)

// CommandOrImageName returns the words from which the name of an unnamed job is generated. The
// result is the command, or the image's base name if the job runs the image's entry point.
func CommandOrImageName(image string, command []string) []string {
	if image == "" || len(command) > 0 && !strings.HasPrefix(command[0], "-") {
		return command
	}
	name, _, _ := strings.Cut(image[strings.LastIndexByte(image, '/')+1:], "@")
	name, _, _ = strings.Cut(name, ":")
	if taskconventions.IsImageFile(image) {
		name = strings.TrimSuffix(name, path.Ext(name))
	}
	return []string{name}
}

// normalizeContainerArgs appends Args to Command if the role has both. For a role with an image, a
// command that starts with a dash becomes Args for the entry point, as in "docker run IMAGE --model
// tiny".
func normalizeContainerArgs(r *pb.RoleSpec) {
	switch {
	case r == nil:
	case len(r.Command) > 0 && len(r.Args) > 0:
		r.Command, r.Args = append(r.Command, r.Args...), nil
	case r.Image != "" && len(r.Command) > 0 && strings.HasPrefix(r.Command[0], "-"):
		r.Command, r.Args = nil, r.Command
	}
}

// validateContainer returns the errors in the container settings of r. Field paths are relative to
// the role.
func validateContainer(r *pb.RoleSpec) (errs []*fault.Error) {
	add := func(e *fault.Error, field string) { errs = append(errs, e.At(field, 0)) }
	switch {
	case r.Driver != "" && r.Driver != driverProcess && r.Driver != driverContainer:
		add(invalidf("unknown driver %s", fault.Quoted(r.Driver)).Hint("use process or container"), "driver")
	case r.Driver == driverContainer && r.Image == "":
		add(invalidf("driver: container requires an image").Hint("set an image such as docker.io/library/python:3.12, preferably with its @sha256: digest"), "image")
	case r.Driver == driverProcess && r.Image != "":
		add(invalidf("driver: process cannot be used with an image").Hint("omit image, or set driver: container"), "driver")
	case taskconventions.IsImageFile(r.Image) && (len(r.Image) > maxPathBytes || !isCleanPath(r.Image)):
		add(invalidf("invalid image file path %s", fault.Quoted(r.Image)).Hint("use a path such as /shared/images/train.sif"), "image")
	case taskconventions.IsImageFile(r.Image):
	case r.Image != "" && (len(r.Image) > maxImageRefBytes || !imagePattern().MatchString(r.Image)):
		e := invalidf("invalid image reference %s", fault.Quoted(r.Image)).Hint("use a reference such as docker.io/library/python:3.12 or python@sha256:DIGEST")
		if strings.Contains(r.Image, "@") {
			e.Hint("write a digest as NAME@sha256: followed by 64 lowercase hexadecimal digits")
		}
		add(e, "image")
	}
	if len(r.Args) > 0 && r.Image == "" && len(r.Command) == 0 {
		add(invalidf("args requires a command or an image").Hint("add command: [program], or set an image whose entry point accepts the arguments"), "args")
	}
	if len(r.Mounts) > maxMounts {
		add(invalidf("the role has %d mounts; the limit is %d", len(r.Mounts), maxMounts), "mounts")
		return errs
	}
	targets := map[string]int{}
	for i, m := range r.Mounts {
		field := fmt.Sprintf("mounts[%d]", i)
		if e := validateMount(m, r.Image != ""); e != nil {
			add(e, field)
		} else if first, taken := targets[mountTarget(m)]; taken {
			add(invalidf("mounts[%d] already uses the target path %s", first, mountTarget(m)).Hint("give one of the mounts a different path in the container"), field)
		} else {
			targets[mountTarget(m)] = i
		}
	}
	return errs
}

// isCleanPath reports whether text is a canonical path other than "/", in valid UTF-8 and without
// control characters.
func isCleanPath(text string) bool {
	return utf8.ValidString(text) && path.Clean(text) == text && text != "/" && !strings.ContainsFunc(text, unicode.IsControl)
}

// checkContainerAndSecrets validates the driver, image, mounts and secrets of a role.
func (vl *validator) checkContainerAndSecrets(path string, r *pb.RoleSpec) {
	for _, e := range append(validateContainer(r), validateSecretUses(r)...) {
		vl.errs = append(vl.errs, e.At(path+"."+e.Fault.Field, 0))
	}
}

// decodeMounts decodes a list of host directory mounts.
func (d *decoder) decodeMounts(n *yamlNode, field string, r *pb.RoleSpec) {
	var texts []string
	d.stringListReader(&texts)(n, field)
	for i, text := range texts {
		m, err := parseMount(text)
		if err != nil {
			d.addParseError(n.items[i], fmt.Sprintf("%s[%d]", field, i), err)
			return
		}
		r.Mounts = append(r.Mounts, m)
	}
}

// relativeWorkdir records a relative workdir that was resolved against the job file's directory.
type relativeWorkdir struct {
	role  *pb.RoleSpec
	field string
	line  int
}
