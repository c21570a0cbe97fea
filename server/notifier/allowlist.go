package notifier

import (
	"cmp"
	"net/mail"
	"net/netip"
	"net/url"
	"strings"
	"unicode"

	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/lazyregexp"
)

// An allowlist entry is a URL without a path, such as https://hooks.slack.com, or a mail domain, such
// as @example.com. The host of a URL can start with "*." to match all subdomains.

const maxEmailBytes = 254

var (
	hostPattern  = lazyregexp.New(`^[a-z0-9_-]+(\.[a-z0-9_-]+)*$`)
	emailPattern = lazyregexp.New(`^[A-Za-z0-9._+'=-]+@[A-Za-z0-9.-]+$`) // without % and !, which can route mail to another domain
	defaultPorts = map[string]string{"http": "80", "https": "443"}
)

// origin is the part of a URL that the allowlist restricts.
type origin struct{ scheme, host, port string }

func parseOrigin(address string) (o origin, u *url.URL, ok bool) {
	u, err := url.Parse(address)
	if err != nil || defaultPorts[u.Scheme] == "" || !isASCII(u.Host) {
		return origin{}, nil, false
	}
	return origin{u.Scheme, strings.ToLower(u.Hostname()), cmp.Or(u.Port(), defaultPorts[u.Scheme])}, u, true
}

// isASCII must be checked before a host is lowercased. Some non-ASCII letters have an ASCII lower
// case, but net/http converts them to the name of another domain.
func isASCII(text string) bool {
	return !strings.ContainsFunc(text, func(r rune) bool { return r > unicode.MaxASCII })
}

func isWildcardEntry(entry string) bool { return strings.Contains(entry, "://*.") }

func isIPAddress(host string) bool {
	_, err := netip.ParseAddr(host)
	return err == nil
}

func isValidHost(host string) bool { return isIPAddress(host) || hostPattern().MatchString(host) }

func (o origin) includes(other origin) bool {
	if o.scheme != other.scheme || o.port != other.port {
		return false
	}
	if suffix, wildcard := strings.CutPrefix(o.host, "*"); wildcard {
		return !isIPAddress(other.host) && strings.HasSuffix(other.host, suffix)
	}
	return o.host == other.host
}

// NormalizeAllowlistEntry validates an allowlist entry and returns its canonical form.
func NormalizeAllowlistEntry(entry string) (string, error) {
	ascii := isASCII(entry)
	entry = strings.TrimSuffix(strings.ToLower(entry), "/")
	valid := false
	if domain, isMail := strings.CutPrefix(entry, "@"); isMail {
		valid = hostPattern().MatchString(domain)
	} else if o, u, ok := parseOrigin(entry); ok {
		valid = entry == u.Scheme+"://"+u.Host && isValidHost(strings.TrimPrefix(o.host, "*."))
	}
	if !ascii || !valid || len(entry) > maxEmailBytes {
		// The entry is not quoted, because it may be a whole webhook URL.
		return "", fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid allowlist entry").
			Hint("use a URL without a path, such as https://hooks.slack.com or https://*.example.com, or a mail domain, such as @example.com")
	}
	return entry, nil
}

// IsEmailAddress reports whether address is a bare email address, without a display name.
func IsEmailAddress(address string) bool {
	_, err := mail.ParseAddress(address)
	return err == nil && len(address) <= maxEmailBytes && emailPattern().MatchString(address)
}

// MatchAllowlist validates a destination's address and returns the entry that allows the address.
// An exact entry takes precedence over a wildcard entry.
func MatchAllowlist(allowlist []string, kind pb.DestinationKind, address string) (string, error) {
	var allows func(entry string) bool
	if kind == pb.DestinationKind_DESTINATION_KIND_EMAIL {
		if !IsEmailAddress(address) {
			return "", fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid email address").Hint("use one address without a name, such as ann@example.com")
		}
		allows = func(entry string) bool { return strings.EqualFold(entry, address[strings.IndexByte(address, '@'):]) }
	} else {
		target, _, ok := parseOrigin(address)
		if !ok || !isValidHost(target.host) || len(address) > limits.DestinationAddressBytes {
			return "", fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid webhook URL").Hint("use an http or https URL of at most %d bytes", limits.DestinationAddressBytes)
		}
		allows = func(entry string) bool {
			allowed, _, ok := parseOrigin(entry)
			return ok && allowed.includes(target)
		}
	}
	for _, wildcard := range []bool{false, true} {
		for _, entry := range allowlist {
			if isWildcardEntry(entry) == wildcard && allows(entry) {
				return entry, nil
			}
		}
	}
	return "", fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the address is not on the cluster's allowlist").
		Hint("to show the allowlist, run: llmos notify allow; an administrator can add an entry with the same command")
}
