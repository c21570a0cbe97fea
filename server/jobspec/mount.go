package jobspec

import (
	"path"
	"strings"
	"unicode/utf8"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

const (
	maxMounts = 64
	mountHint = "use SOURCE[:TARGET][:ro], such as /datasets, /datasets:/data or datasets/imagenet:/data; :ro makes the mount read-only"
)

// parseMount parses a mount in the syntax of docker run -v: SOURCE[:TARGET][:ro]. The source is a
// directory on the node, or a name that the node's operator has assigned to a directory.
func parseMount(text string) (*pb.MountSpec, error) {
	parts := strings.Split(text, ":")
	m := &pb.MountSpec{Source: parts[0]}
	parts = parts[1:]
	if n := len(parts); n > 0 && (parts[n-1] == "ro" || parts[n-1] == "rw") {
		m.ReadOnly, parts = parts[n-1] == "ro", parts[:n-1]
	}
	if len(parts) == 1 {
		m.Target = parts[0]
	}
	if len(parts) > 1 || m.Source == "" || len(parts) == 1 && m.Target == "" {
		return nil, invalidf("invalid mount %s", fault.Quoted(text)).Hint(mountHint)
	}
	return m, nil
}

// ParseMounts parses a list of mounts in the syntax SOURCE[:TARGET][:ro].
func ParseMounts(texts []string) (all []*pb.MountSpec, err error) {
	for _, text := range texts {
		m, err := parseMount(text)
		if err != nil {
			return nil, err
		}
		all = append(all, m)
	}
	return all, nil
}

// formatMount formats m in the syntax of parseMount.
func formatMount(m *pb.MountSpec) string {
	text := m.GetSource()
	if m.GetTarget() != "" {
		text += ":" + m.Target
	}
	if m.GetReadOnly() {
		text += ":ro"
	}
	return text
}

// mountTarget returns the path of a mount inside the container. The default is the source path.
func mountTarget(m *pb.MountSpec) string {
	if m.GetTarget() != "" {
		return path.Clean(m.GetTarget())
	}
	return path.Clean(m.GetSource())
}

func validateMount(m *pb.MountSpec, inContainer bool) *fault.Error {
	source, target := m.GetSource(), m.GetTarget()
	named := !strings.HasPrefix(source, "/")
	switch {
	case source == "" || len(source) > maxPathBytes || len(target) > maxPathBytes || !utf8.ValidString(source+target) || strings.ContainsAny(source+target, ":\x00"):
		return invalidf("invalid mount %s", fault.Quoted(formatMount(m))).Hint(mountHint)
	case path.Clean("/"+source) != "/"+strings.Trim(source, "/"):
		return invalidf("mount source %s must not contain . or .. path segments", fault.Quoted(source)).Hint("use the directory's canonical path")
	case named && target == "":
		return invalidf("mount %s has no target path in the container", fault.Quoted(source)).Hint("add a target path, such as %s:/data", source)
	case target != "" && (!strings.HasPrefix(target, "/") || path.Clean(target) == "/"):
		return invalidf("invalid mount target %s", fault.Quoted(target)).Hint("use an absolute path in the container, such as /data")
	case !inContainer && (named || target != "" && path.Clean(target) != path.Clean(source)):
		return invalidf("cannot mount %s at a different path in a task that has no container", fault.Quoted(source)).Hint("set an image, or omit the target path")
	}
	return nil
}
